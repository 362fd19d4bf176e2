// Generates passwords that are easy to say over the phone. They can be short because they protect a link that
// has its own long secret, and the server rate-limits attempts.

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

const wordList = words.split(" ");

/** Returns a password such as `maple-rivet-42`. */
export function generatePassphrase(): string {
  const [first, second, number] = crypto.getRandomValues(new Uint32Array(3));
  return `${wordList[first! % wordList.length]}-${wordList[second! % wordList.length]}-${10 + (number! % 90)}`;
}
