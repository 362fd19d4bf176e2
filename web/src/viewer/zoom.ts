// Zooming by pinch, wheel or double click, and panning. When zoomed out, a horizontal swipe moves to the
// adjacent file and a downward swipe closes the viewer.

import { createSignal } from "solid-js";

const MAX_SCALE = 8;
const DOUBLE_CLICK_SCALE = 2.5;
const MIN_SWIPE_PX = 50;

interface Point {
  x: number;
  y: number;
}

interface SwipeHandlers {
  onSwipe: (step: 1 | -1) => void;
  onClose: () => void;
}

export function createZoom({ onSwipe, onClose }: SwipeHandlers) {
  const unzoomed = { scale: 1, x: 0, y: 0 };
  const [view, setView] = createSignal(unzoomed);
  const pointers = new Map<number, Point>();
  let start: Point | undefined;

  /** Returns a point relative to the center of the image. */
  const fromCenter = ({ x, y }: Point, box: DOMRect) => ({
    x: x - box.left - box.width / 2,
    y: y - box.top - box.height / 2,
  });

  /** Zooms by `factor`, keeping `point` fixed. */
  function zoomBy(factor: number, point: Point) {
    setView(({ scale, x, y }) => {
      const next = Math.min(MAX_SCALE, Math.max(1, scale * factor));
      const ratio = next / scale;
      if (next === 1) return unzoomed;
      return { scale: next, x: point.x - (point.x - x) * ratio, y: point.y - (point.y - y) * ratio };
    });
  }

  function pinch() {
    const [a, b] = [...pointers.values()];
    if (!a || !b) return undefined;
    const center = { x: (a.x + b.x) / 2, y: (a.y + b.y) / 2 };
    return { center, width: Math.hypot(a.x - b.x, a.y - b.y) };
  }

  return {
    view,
    reset: () => setView(unzoomed),
    handlers: {
      onWheel(event: WheelEvent & { currentTarget: Element }) {
        event.preventDefault();
        const point = fromCenter(event, event.currentTarget.getBoundingClientRect());
        zoomBy(Math.exp(-event.deltaY / 300), point);
      },
      onDblClick(event: MouseEvent & { currentTarget: Element }) {
        const point = fromCenter(event, event.currentTarget.getBoundingClientRect());
        if (view().scale > 1) setView(unzoomed);
        else zoomBy(DOUBLE_CLICK_SCALE, point);
      },
      onPointerDown(event: PointerEvent & { currentTarget: Element }) {
        event.currentTarget.setPointerCapture(event.pointerId);
        pointers.set(event.pointerId, event);
        start = pointers.size === 1 ? event : undefined;
      },
      onPointerMove(event: PointerEvent & { currentTarget: Element }) {
        const last = pointers.get(event.pointerId);
        if (!last) return;
        const before = pinch();
        pointers.set(event.pointerId, event);
        const now = pinch();
        if (before && now) {
          zoomBy(
            now.width / before.width,
            fromCenter(now.center, event.currentTarget.getBoundingClientRect()),
          );
        } else if (view().scale > 1) {
          setView(({ scale, x, y }) => ({ scale, x: x + event.x - last.x, y: y + event.y - last.y }));
        }
      },
      onPointerUp(event: PointerEvent) {
        pointers.delete(event.pointerId);
        if (!start || view().scale > 1 || event.pointerType === "mouse") return;
        const moved = { x: event.x - start.x, y: event.y - start.y };
        if (Math.abs(moved.x) > Math.max(MIN_SWIPE_PX, Math.abs(moved.y))) onSwipe(moved.x < 0 ? 1 : -1);
        else if (moved.y > 2 * MIN_SWIPE_PX) onClose();
      },
      onPointerCancel: (event: PointerEvent) => pointers.delete(event.pointerId),
    },
  };
}
