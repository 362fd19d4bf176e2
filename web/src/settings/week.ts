// Converts between a speed for each hour of the week and the server's time windows, such as `mon,tue
// 08:00-18:00`.

import type { Schemas } from "../api/types";

type SpeedWindow = Schemas["SpeedWindow"];
/** Bytes per second, or `null` for unlimited. */
export type Speed = Omit<SpeedWindow, "window">;

export interface Week {
  speeds: Speed[];
  /** For each hour from Monday 0:00, an index into `speeds` or `UNLIMITED`. */
  hours: number[];
}

export const UNLIMITED = -1;

const DAYS = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];
const HOURS_PER_DAY = 24;
const HOURS_PER_WEEK = 7 * HOURS_PER_DAY;

/** Builds a week from the windows in a response, which never cross midnight. */
export function parseWeek(windows: SpeedWindow[]): Week {
  const speeds: Speed[] = [];
  const hours = Array<number>(HOURS_PER_WEEK).fill(UNLIMITED);
  for (const { window, up, down } of windows) {
    const isSame = (speed: Speed) => speed.up === up && speed.down === down;
    if (!speeds.some(isSame)) speeds.push({ up, down });
    const [times, names] = window.split(" ").reverse() as [string, string?];
    const [from, to] = times.split("-").map((time) => Number(time.slice(0, 2)) + Number(time.slice(3)) / 60);
    for (const name of names?.split(",") ?? DAYS) {
      const start = DAYS.indexOf(name) * HOURS_PER_DAY;
      hours.fill(speeds.findIndex(isSame), start + Math.floor(from!), start + Math.ceil(to!));
    }
  }
  return { speeds: speeds.length > 0 ? speeds : [{}], hours };
}

/** Returns a window for each run of hours with the same speed. */
export function serializeWeek({ speeds, hours }: Week): SpeedWindow[] {
  const windows: SpeedWindow[] = [];
  const clock = (hour: number) => `${String(hour).padStart(2, "0")}:00`;
  DAYS.forEach((name, day) => {
    const hoursOfDay = hours.slice(day * HOURS_PER_DAY, (day + 1) * HOURS_PER_DAY);
    for (let from = 0, to = 0; from < HOURS_PER_DAY; from = to) {
      while (hoursOfDay[to] === hoursOfDay[from]) to += 1;
      const speed = speeds[hoursOfDay[from]!];
      if (speed) windows.push({ window: `${name} ${clock(from)}-${clock(to)}`, ...speed });
    }
  });
  return windows;
}

/** Changes a speed. If no hours are chosen yet, it applies all week, unless it would pause uploads forever. */
export function withRates({ speeds, hours }: Week, index: number, rates: Speed): Week {
  const changed = { ...speeds[index], ...rates };
  const fillsWeek = changed.up !== 0 && hours.every((hour) => hour === UNLIMITED);
  return {
    speeds: speeds.map((speed, i) => (i === index ? changed : speed)),
    hours: fillsWeek ? hours.map(() => index) : hours,
  };
}
