// The speed of each hour of a week, and the windows in which the server writes that, such as
// `mon,tue 08:00-18:00`.

import type { Schemas } from "../api/types";

type SpeedWindow = Schemas["SpeedWindow"];
/** Bytes in a second; `null` without a limit. */
export type Speed = Omit<SpeedWindow, "window">;

export interface Week {
  speeds: Speed[];
  /** The place in `speeds` for each hour from Monday, 0:00; `free` without a limit. */
  hours: number[];
}

export const free = -1;

const days = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];
const dayHours = 24;
const weekHours = 7 * dayHours;

/** Returns the week of the windows in an answer, none of which goes beyond midnight. */
export function weekOf(windows: SpeedWindow[]): Week {
  const speeds: Speed[] = [];
  const hours = Array<number>(weekHours).fill(free);
  for (const { window, up, down } of windows) {
    const isSame = (speed: Speed) => speed.up === up && speed.down === down;
    if (!speeds.some(isSame)) speeds.push({ up, down });
    const [times, names] = window.split(" ").reverse() as [string, string?];
    const [from, to] = times.split("-").map((time) => Number(time.slice(0, 2)) + Number(time.slice(3)) / 60);
    for (const name of names?.split(",") ?? days) {
      const start = days.indexOf(name) * dayHours;
      hours.fill(speeds.findIndex(isSame), start + Math.floor(from!), start + Math.ceil(to!));
    }
  }
  return { speeds: speeds.length > 0 ? speeds : [{}], hours };
}

/** Returns a window for each run of hours with the same speed. */
export function windowsOf({ speeds, hours }: Week): SpeedWindow[] {
  const windows: SpeedWindow[] = [];
  const clock = (hour: number) => `${String(hour).padStart(2, "0")}:00`;
  days.forEach((name, day) => {
    const own = hours.slice(day * dayHours, (day + 1) * dayHours);
    for (let from = 0, to = 0; from < dayHours; from = to) {
      while (own[to] === own[from]) to += 1;
      const speed = speeds[own[from]!];
      if (speed) windows.push({ window: `${name} ${clock(from)}-${clock(to)}`, ...speed });
    }
  });
  return windows;
}
