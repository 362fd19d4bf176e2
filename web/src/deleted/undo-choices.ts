// Derives the people, devices and starting points that “Undo changes” offers from a project's moments.

import type { Moment } from "../api/types";

/** The server lists at most this many moments. */
const MAX_MOMENTS = 1000;

/** A burst of changes at which an undo can start. */
export interface StartingPoint extends Moment {
  /** A time that selects this burst and all later ones. */
  since: string;
}

/** Returns the distinct names, in their original order. */
export function distinct(names: (string | null | undefined)[]): string[] {
  return [...new Set(names)].filter((name) => typeof name === "string");
}

/** Returns the moments of `user`, newest first. An empty `device` matches all devices and browsers. */
export function startingPoints(moments: Moment[], user: string, device: string): StartingPoint[] {
  const matches = ({ by }: Moment) => by.user === user && (!device || by.device === device);
  const points: StartingPoint[] = [];
  for (const [index, moment] of moments.entries()) {
    // A moment has only the time of its last change, so its start is the end of the previous moment.
    const previous = moments[index + 1];
    if (!matches(moment) || (!previous && moments.length >= MAX_MOMENTS)) continue;
    let since = previous?.at ?? new Date(0).toISOString();
    // `since` is inclusive, and must not select the last change of the previous moment.
    if (previous && matches(previous)) since = new Date(Date.parse(since) + 1).toISOString();
    points.push({ ...moment, since });
  }
  return points;
}
