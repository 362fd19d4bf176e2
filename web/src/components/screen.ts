let phoneQuery: MediaQueryList | undefined;

/** Whether the styles use the phone layout. Cheap enough to call for every row while scrolling. */
export function isPhone(): boolean {
  phoneQuery ??= matchMedia("(max-width: 700px)");
  return phoneQuery.matches;
}
