// DOM construction helpers. Nothing here parses HTML, so a name chosen by a host or operator cannot
// inject markup.
export type Child = Node | string | undefined;
type Attributes = { readonly [name: string]: string | number | boolean | undefined };

export function h<K extends keyof HTMLElementTagNameMap>(
  tag: K,
  attributes: Attributes = {},
  ...children: readonly Child[]
): HTMLElementTagNameMap[K] {
  return filled(document.createElement(tag), attributes, children);
}

/** A button that runs `onClick`, and never submits a form. */
export function actionButton(attributes: Attributes, onClick: () => void, ...children: Child[]) {
  const button = h("button", { type: "button", ...attributes }, ...children);
  button.addEventListener("click", onClick);
  return button;
}

export function svg<K extends keyof SVGElementTagNameMap>(
  tag: K,
  attributes: Attributes = {},
  ...children: readonly Child[]
): SVGElementTagNameMap[K] {
  return filled(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

function filled<E extends Element>(
  element: E,
  attributes: Attributes,
  children: readonly Child[],
): E {
  for (const [name, value] of Object.entries(attributes)) {
    if (value === true) element.setAttribute(name, "");
    else if (value !== undefined && value !== false) element.setAttribute(name, String(value));
  }
  element.append(...children.filter((child) => child !== undefined));
  return element;
}

/** Writes only if the text differs, so that screen readers and selections are not disturbed. */
export function setText(element: Element, text: string): void {
  if (element.textContent !== text) element.textContent = text;
}
/** Replaces only the children that differ, so that a link keeps its focus while a figure changes. */
export function setContent(parent: Element, nodes: readonly Node[]): void {
  for (const [i, node] of nodes.entries()) {
    const old = parent.childNodes[i];
    if (old === undefined) parent.append(node);
    else if (!old.isEqualNode(node)) old.replaceWith(node);
  }
  while (parent.childNodes.length > nodes.length) parent.lastChild?.remove();
}
export function setAttribute(element: Element, name: string, value: string): void {
  if (element.getAttribute(name) !== value) element.setAttribute(name, value);
}

/**
 * Reconciles an element's children with a keyed list. Each child lives as long as its item, so
 * focus and scroll position survive.
 */
export class KeyedChildren<T, E extends Element> {
  readonly #parent: Element;
  readonly #make: (item: T) => { readonly element: E; update(item: T): void };
  #known = new Map<string, { readonly element: E; update(item: T): void }>();

  constructor(parent: Element, make: (item: T) => { readonly element: E; update(item: T): void }) {
    this.#parent = parent;
    this.#make = make;
  }

  show(items: readonly T[], keyOf: (item: T) => string): void {
    const now = new Map<string, { readonly element: E; update(item: T): void }>();
    const focused = document.activeElement as HTMLElement | null;
    const hadFocus = this.#parent.contains(focused);
    const keys = new Set(items.map(keyOf));
    for (const [key, row] of this.#known) if (!keys.has(key)) row.element.remove();
    let before: Element | null = null;
    for (const item of items) {
      const key = keyOf(item);
      if (now.has(key)) continue;
      const row = this.#known.get(key) ?? this.#make(item);
      row.update(item);
      now.set(key, row);
      const occupant: Element | null =
        before === null ? this.#parent.firstElementChild : before.nextElementSibling;
      if (occupant !== row.element) this.#parent.insertBefore(row.element, occupant);
      before = row.element;
    }
    // A moved row loses the focus. The focus of a removed row goes to the first control of the list.
    if (hadFocus && document.activeElement !== focused) {
      const first = this.#parent.querySelector<HTMLElement>("a, button");
      (focused?.isConnected ? focused : first)?.focus({ preventScroll: true });
    }
    this.#known = now;
  }
}
