// A drop-down list bound to a URL parameter.
import { addressWith, go, type Params } from "./address.ts";
import { h } from "./dom.ts";

/**
 * `options` maps values to their text; the first is the default. Every selection also sets the
 * parameters in `also`.
 */
export function choice(
  name: string,
  label: string,
  options: { readonly [value: string]: string },
  also: Params = {},
): { readonly element: HTMLSelectElement; show(params: URLSearchParams): void } {
  const values = Object.keys(options);
  const items = values.map((value) => h("option", { value }, options[value]));
  const element = h("select", { "aria-label": label }, ...items);
  element.addEventListener("change", () =>
    go(addressWith({ ...also, [name]: element.selectedIndex === 0 ? undefined : element.value })),
  );
  return {
    element,
    show: (params) => {
      element.selectedIndex = Math.max(0, values.indexOf(params.get(name) ?? ""));
    },
  };
}

/** The option that `text` names, as a number. Any other text gives the first option. */
export const numberIn = (options: object, text: string | null): number =>
  Number(Object.keys(options).find((value) => value === text) ?? Object.keys(options)[0]);
