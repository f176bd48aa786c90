// UI parts shared by the views of recordings and of denied requests.
import type { HostGap } from "#agent/api/session/recordings.ts";
import { type Child, h } from "./dom.ts";
import { timeText } from "./format.ts";
import { withCode } from "./parts.ts";

/** Tables break words anywhere, so a time needs an element that does not wrap. */
export const timeCell = (atMs: number): HTMLElement =>
  h("span", { class: "whole" }, timeText(atMs));

export const twoLines = (first: Child, second: Child): HTMLElement =>
  h("span", { class: "two-lines" }, first, second && h("span", { class: "notes" }, second));

/** A caution note, for example about missing data. */
export const note = (text: string): HTMLElement => h("p", { class: "caution" }, ...withCode(text));

export const gapNotes = (gaps: readonly HostGap[]): HTMLElement[] =>
  gaps.map(({ host, error }) => note(`Calls of host ${host} may be missing: ${error}.`));

/** A list of names and values. Undefined values are left out. */
export const facts = (pairs: { readonly [name: string]: Child }): HTMLElement =>
  h(
    "dl",
    { class: "call-facts" },
    ...Object.entries(pairs).flatMap(([name, value]) =>
      value === undefined ? [] : [h("dt", {}, name), h("dd", {}, value)],
    ),
  );

/**
 * Returns a function that reuses the previous element while the new one equals it, so that a
 * refresh preserves focus and selection.
 */
export function reuseIfEqual(): (made: HTMLElement) => HTMLElement {
  let previous: HTMLElement | undefined;
  return (made) => {
    if (previous === undefined || !made.isEqualNode(previous)) previous = made;
    return previous;
  };
}
