// A drop-down list whose value is a parameter of the address.
import { addressWith, go, type Params } from "./address.ts";
import { h } from "./dom.ts";

/** `options` maps values to their text. The first is the default. `also` changes with every choice. */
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
