// Passwords that people can say on the telephone. They protect a link, which has a long secret of its own,
// and the server limits attempts.

const words =
  "acorn amber anchor apple apron arrow aspen autumn badge bamboo barley basil basket beach beacon beaver " +
  "berry birch biscuit blanket blossom border bottle bracket branch bread breeze brick bridge brook brush " +
  "bucket butter button cabin cactus camel candle canoe canvas carbon cargo carpet carrot castle cedar " +
  "cellar cherry chimney cider cinema circle clover cobalt coconut comet copper coral cotton cradle crayon " +
  "cricket crystal cumin curtain cushion daisy dolphin dragon drawer drum eagle early elbow elder ember " +
  "engine fabric falcon feather fennel ferry fiddle finch flannel flint flute forest fossil fountain fox " +
  "garden garlic ginger glacier goblet granite grape gravel hammer hammock harbor harvest hazel heather " +
  "hedge helmet heron hill honey horizon island ivory jacket jasmine jigsaw juniper kayak kettle kitten " +
  "ladder lagoon lantern lapwing larch laurel lavender lemon lentil library lily linen lizard lobster " +
  "locket lotus lumber magnet maple marble market meadow melon mirror mitten mosaic moss muffin mustard " +
  "napkin needle nettle nutmeg oasis oboe ocean olive onion orange orchard orchid otter oyster paddle " +
  "panda paper parsley pasture peach pebble pelican pencil pepper piano pillow pine pocket poplar poppy " +
  "pumpkin puzzle quarry quartz quiver rabbit radish raisin raven ribbon river rivet robin rocket rose " +
  "saddle saffron salmon sandal sapphire satchel scarf shell silver sparrow spoon spruce squirrel stable " +
  "summer sunset swallow table tango teapot thimble thistle thunder ticket timber tomato trumpet tulip " +
  "tunnel turnip turtle umbrella valley vanilla velvet violet violin wagon walnut walrus willow window " +
  "winter woodland yellow zebra";

const all = words.split(" ");

/** Makes a password such as `maple-rivet-42`. */
export function newPassword(): string {
  const [one, other, number] = crypto.getRandomValues(new Uint32Array(3));
  return `${all[one! % all.length]}-${all[other! % all.length]}-${10 + (number! % 90)}`;
}
