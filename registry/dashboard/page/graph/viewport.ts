// Pans and zooms the drawing by drag, wheel, pinch (as wheel events), keys and buttons. Until the
// user moves it, the drawing is as large as fits, but never too small to read.
import { actionButton, h, setAttribute, svg } from "#registry/dashboard/page/ui/dom.ts";
import type { Point } from "./edge-route.ts";
import { FIT_ZOOM_MAX, READABLE_ZOOM } from "./layout.ts";

const ZOOM_MAX = 2.5;
const ZOOM_MIN = 0.02;
const STEP = 60;

export class Viewport {
  readonly root: SVGSVGElement;
  readonly content = svg("g");
  readonly controls: HTMLElement;
  readonly #hint = h("span", { class: "notes", hidden: true }, "Drag to see the rest");
  #width = 1;
  #height = 1;
  #x = 0;
  #y = 0;
  #zoom = 1;
  #isMoved = false;
  #centre: Point = { x: 0, y: 0 };
  #dragged: { x: number; y: number; id: number } | undefined;

  constructor(label: string) {
    this.root = svg("svg", { class: "graph", role: "group", "aria-label": label }, this.content);
    this.controls = h(
      "div",
      { class: "zoom", role: "group", "aria-label": "Zoom" },
      this.#hint,
      this.#button("Zoom in", "+", () => this.#zoomBy(1.25)),
      this.#button("Zoom out", "−", () => this.#zoomBy(0.8)),
      this.#button("Fit all", "⤢", () => this.#fit()),
    );
    this.root.addEventListener("wheel", (event) => this.#wheel(event), { passive: false });
    this.root.addEventListener("pointerdown", (event) => this.#grab(event));
    this.root.addEventListener("pointermove", (event) => this.#drag(event));
    for (const over of ["pointerup", "pointercancel"] as const)
      this.root.addEventListener(over, () => {
        this.#dragged = undefined;
      });
    new ResizeObserver(() => (this.#isMoved ? this.#apply() : this.reset())).observe(this.root);
  }

  get size(): { width: number; height: number } {
    const { clientWidth, clientHeight } = this.root;
    return { width: clientWidth || innerWidth, height: clientHeight || innerHeight };
  }

  /** Sets the size of the drawing. `centre` is the point to show if the drawing does not fit. */
  show(width: number, height: number, centre: Point): void {
    [this.#width, this.#height, this.#centre] = [width, height, centre];
    if (!this.#isMoved) this.reset();
  }

  /** Discards the user's panning and zoom. */
  reset(): void {
    this.#isMoved = false;
    this.#place(Math.max(READABLE_ZOOM, this.#fittingZoom));
  }

  /** Shows the whole drawing, however small. */
  #fit(): void {
    this.#isMoved = this.#fittingZoom < READABLE_ZOOM;
    this.#place(this.#fittingZoom);
  }

  get #fittingZoom(): number {
    const { width, height } = this.size;
    return Math.min(width / this.#width, height / this.#height, FIT_ZOOM_MAX);
  }

  #place(zoom: number): void {
    const offset = (stage: number, length: number, centre: number): number => {
      const spare = stage - length * zoom;
      return spare >= 0 ? spare / 2 : Math.min(0, Math.max(spare, stage / 2 - centre * zoom));
    };
    this.#zoom = zoom;
    this.#x = offset(this.size.width, this.#width, this.#centre.x);
    this.#y = offset(this.size.height, this.#height, this.#centre.y);
    this.#apply();
  }

  /** Pans to centre this element, unless it is already visible. */
  reveal(part: Element): void {
    const [inner, outer] = [part.getBoundingClientRect(), this.root.getBoundingClientRect()];
    const isAcross = inner.left >= outer.left && inner.right <= outer.right;
    if (isAcross && inner.top >= outer.top && inner.bottom <= outer.bottom) return;
    this.#moveBy(
      (outer.left + outer.right - inner.left - inner.right) / 2,
      (outer.top + outer.bottom - inner.top - inner.bottom) / 2,
    );
  }

  key(event: KeyboardEvent): void {
    const steps: Record<string, readonly [number, number]> = {
      ArrowLeft: [STEP, 0],
      ArrowRight: [-STEP, 0],
      ArrowUp: [0, STEP],
      ArrowDown: [0, -STEP],
    };
    const step = steps[event.key];
    if (step !== undefined) this.#moveBy(...step);
    else if (event.key === "+" || event.key === "=") this.#zoomBy(1.25);
    else if (event.key === "-") this.#zoomBy(0.8);
    else if (event.key === "0") this.#fit();
    else return;
    event.preventDefault();
  }

  #button(label: string, sign: string, run: () => void): HTMLButtonElement {
    return actionButton({ title: label, "aria-label": label }, run, sign);
  }

  #wheel(event: WheelEvent): void {
    event.preventDefault();
    const { left, top } = this.root.getBoundingClientRect();
    this.#zoomBy(Math.exp(-event.deltaY / 500), event.clientX - left, event.clientY - top);
  }

  #grab(event: PointerEvent): void {
    if (
      event.button !== 0 ||
      (event.target as Element).closest("[role=button], .label, .line") !== null
    )
      return;
    this.#dragged = { x: event.clientX, y: event.clientY, id: event.pointerId };
    this.root.setPointerCapture(event.pointerId);
  }

  #drag(event: PointerEvent): void {
    const from = this.#dragged;
    if (from?.id !== event.pointerId) return;
    this.#moveBy(event.clientX - from.x, event.clientY - from.y);
    this.#dragged = { x: event.clientX, y: event.clientY, id: event.pointerId };
  }

  #moveBy(dx: number, dy: number): void {
    this.#x += dx;
    this.#y += dy;
    this.#isMoved = true;
    this.#apply();
  }

  #zoomBy(factor: number, atX = this.root.clientWidth / 2, atY = this.root.clientHeight / 2): void {
    const zoom = Math.min(ZOOM_MAX, Math.max(ZOOM_MIN, this.#zoom * factor));
    this.#x = atX - ((atX - this.#x) * zoom) / this.#zoom;
    this.#y = atY - ((atY - this.#y) * zoom) / this.#zoom;
    this.#zoom = zoom;
    this.#isMoved = true;
    this.#apply();
  }

  #apply(): void {
    const transform = `translate(${this.#x.toFixed(1)} ${this.#y.toFixed(1)}) scale(${this.#zoom.toFixed(4)})`;
    // While everything is visible, a swipe scrolls the page.
    const isCut = this.#zoom > this.#fittingZoom + 0.005;
    this.root.classList.toggle("moved", this.#isMoved || isCut);
    this.root.classList.toggle("distant", this.#zoom < READABLE_ZOOM);
    this.root.style.setProperty("--zoom", `${this.#zoom}`);
    this.#hint.hidden = this.#isMoved || !isCut;
    setAttribute(this.content, "transform", transform);
  }
}
