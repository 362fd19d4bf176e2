// Enlarges what is shown with two fingers, the wheel or a double click, and moves it. While nothing is
// enlarged, a swipe leads to the next file, and one down closes the viewer.

import { createSignal } from "solid-js";

const scaleMax = 8;
/** The scale after a double click. */
const scaleNear = 2.5;
/** The shortest swipe, in pixels. */
const swipeMin = 50;

interface Point {
  x: number;
  y: number;
}

interface Swipes {
  onSwipe: (step: 1 | -1) => void;
  onClose: () => void;
}

export function createZoom({ onSwipe, onClose }: Swipes) {
  const whole = { scale: 1, x: 0, y: 0 };
  const [view, setView] = createSignal(whole);
  const fingers = new Map<number, Point>();
  let start: Point | undefined;

  /** Returns a point as seen from the middle of the picture. */
  const fromMiddle = ({ x, y }: Point, box: DOMRect) => ({
    x: x - box.left - box.width / 2,
    y: y - box.top - box.height / 2,
  });

  /** Enlarges by `factor`, so that what is at `point` stays there. */
  function enlarge(factor: number, point: Point) {
    setView(({ scale, x, y }) => {
      const next = Math.min(scaleMax, Math.max(1, scale * factor));
      const grown = next / scale;
      if (next === 1) return whole;
      return { scale: next, x: point.x - (point.x - x) * grown, y: point.y - (point.y - y) * grown };
    });
  }

  function shape() {
    const [one, other] = [...fingers.values()];
    if (!one || !other) return undefined;
    const middle = { x: (one.x + other.x) / 2, y: (one.y + other.y) / 2 };
    return { middle, width: Math.hypot(one.x - other.x, one.y - other.y) };
  }

  return {
    view,
    reset: () => setView(whole),
    handlers: {
      onWheel(event: WheelEvent & { currentTarget: Element }) {
        event.preventDefault();
        const point = fromMiddle(event, event.currentTarget.getBoundingClientRect());
        enlarge(Math.exp(-event.deltaY / 300), point);
      },
      onDblClick(event: MouseEvent & { currentTarget: Element }) {
        const point = fromMiddle(event, event.currentTarget.getBoundingClientRect());
        if (view().scale > 1) setView(whole);
        else enlarge(scaleNear, point);
      },
      onPointerDown(event: PointerEvent & { currentTarget: Element }) {
        event.currentTarget.setPointerCapture(event.pointerId);
        fingers.set(event.pointerId, event);
        start = fingers.size === 1 ? event : undefined;
      },
      onPointerMove(event: PointerEvent & { currentTarget: Element }) {
        const last = fingers.get(event.pointerId);
        if (!last) return;
        const before = shape();
        fingers.set(event.pointerId, event);
        const now = shape();
        if (before && now) {
          enlarge(
            now.width / before.width,
            fromMiddle(now.middle, event.currentTarget.getBoundingClientRect()),
          );
        } else if (view().scale > 1) {
          setView(({ scale, x, y }) => ({ scale, x: x + event.x - last.x, y: y + event.y - last.y }));
        }
      },
      onPointerUp(event: PointerEvent) {
        fingers.delete(event.pointerId);
        if (!start || view().scale > 1 || event.pointerType === "mouse") return;
        const moved = { x: event.x - start.x, y: event.y - start.y };
        if (Math.abs(moved.x) > Math.max(swipeMin, Math.abs(moved.y))) onSwipe(moved.x < 0 ? 1 : -1);
        else if (moved.y > 2 * swipeMin) onClose();
      },
      onPointerCancel: (event: PointerEvent) => fingers.delete(event.pointerId),
    },
  };
}
