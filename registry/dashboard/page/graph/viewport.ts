// Pans and zooms the drawing by drag, wheel and pinch (d3-zoom), and by keys and buttons. Fits the
// drawing automatically until the user moves it.
import { type Selection, select } from "d3-selection";
import { type D3ZoomEvent, zoom, zoomIdentity, zoomTransform } from "d3-zoom";
import { h, setAttribute, svg } from "../ui/dom.ts";

const ZOOM_MAX = 2.5;
const ZOOM_MIN = 0.02;
/** Limits the automatic zoom, so that two services do not fill the screen. */
const FIT_ZOOM_MAX = 1.15;
const STEP = 60;

export class Viewport {
  readonly root: SVGSVGElement;
  readonly content = svg("g");
  readonly controls: HTMLElement;
  #width = 1;
  #height = 1;
  #isMoved = false;
  readonly #selection: Selection<SVGSVGElement, unknown, null, undefined>;
  readonly #zoom = zoom<SVGSVGElement, unknown>()
    .scaleExtent([ZOOM_MIN, ZOOM_MAX])
    .extent(() => [
      [0, 0],
      [this.root.clientWidth, this.root.clientHeight],
    ])
    .filter((event: Event) => this.#startsGesture(event))
    .on("zoom", ({ transform }: D3ZoomEvent<SVGSVGElement, unknown>) => {
      setAttribute(this.content, "transform", transform.toString());
      this.#setMoved(true);
    });

  constructor(label: string) {
    this.root = svg("svg", { class: "graph", role: "group", "aria-label": label }, this.content);
    this.controls = h(
      "div",
      { class: "zoom", role: "group", "aria-label": "Zoom" },
      this.#button("Zoom in", "+", () => this.#zoomBy(1.25)),
      this.#button("Zoom out", "−", () => this.#zoomBy(0.8)),
      this.#button("Fit all", "⤢", () => this.fit()),
    );
    this.#selection = select(this.root).call(this.#zoom).on("dblclick.zoom", null);
    // At a zoom limit, d3-zoom would let the wheel scroll the page.
    this.root.addEventListener("wheel", (event) => event.preventDefault(), { passive: false });
    new ResizeObserver(() => {
      if (!this.#isMoved) this.fit();
    }).observe(this.root);
  }

  get size(): { width: number; height: number } {
    const { clientWidth, clientHeight } = this.root;
    return { width: clientWidth || innerWidth, height: clientHeight || innerHeight };
  }

  /** Sets the size of the drawing. */
  show(width: number, height: number): void {
    this.#width = Math.max(1, width);
    this.#height = Math.max(1, height);
    if (!this.#isMoved) this.fit();
  }

  fit(): void {
    this.frame(0, 0, this.#width, this.#height);
    this.#setMoved(false);
  }

  /** Centres this rectangle of the drawing, as large as fits. */
  frame(x: number, y: number, width: number, height: number): void {
    const { clientWidth, clientHeight } = this.root;
    const scale = Math.min(clientWidth / width, clientHeight / height, FIT_ZOOM_MAX);
    const centred = zoomIdentity
      .translate(clientWidth / 2, clientHeight / 2)
      .scale(scale)
      .translate(-x - width / 2, -y - height / 2);
    this.#zoom.transform(this.#selection, centred);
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
    else if (event.key === "0") this.fit();
    else return;
    event.preventDefault();
  }

  #button(label: string, sign: string, run: () => void): HTMLButtonElement {
    const button = h("button", { type: "button", title: label, "aria-label": label }, sign);
    button.addEventListener("click", run);
    return button;
  }

  #startsGesture(event: Event): boolean {
    if (event.type === "wheel") return true;
    if ((event.target as Element).closest("[role=button], .label, .line") !== null) return false;
    // While everything is visible, a swipe scrolls the page.
    return event instanceof MouseEvent ? event.button === 0 : this.#isMoved;
  }

  /** `dx` and `dy` are in screen pixels. */
  #moveBy(dx: number, dy: number): void {
    const { k } = zoomTransform(this.root);
    if (k > 0) this.#zoom.translateBy(this.#selection, dx / k, dy / k);
  }

  #zoomBy(factor: number): void {
    this.#zoom.scaleBy(this.#selection, factor);
  }

  #setMoved(isMoved: boolean): void {
    this.#isMoved = isMoved;
    this.root.classList.toggle("moved", isMoved);
  }
}
