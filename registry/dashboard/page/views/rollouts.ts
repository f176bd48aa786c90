// Shows Rollouts: progress, the figures of both versions, and the reason
// for the current state.

import type { RolloutView, VersionFigures } from "#agent/api/ironmesh/rollout-status.ts";
import { PHASE_HEALTH } from "#agent/api/operator/change-phases.ts";
import { h, KeyedChildren, setAttribute, setText } from "#registry/dashboard/page/ui/dom.ts";
import { msText, successText } from "#registry/dashboard/page/ui/format.ts";

export class Rollouts {
  readonly element: HTMLElement;
  readonly #items: KeyedChildren<RolloutView, HTMLElement>;

  constructor() {
    const list = h("ul", { class: "plain" });
    this.#items = new KeyedChildren(list, rolloutItem);
    this.element = h("section", { class: "rollouts", hidden: true }, h("h2", {}, "Rollouts"), list);
  }

  show(rollouts: readonly RolloutView[]): void {
    this.element.hidden = rollouts.length === 0;
    this.#items.show(rollouts, ({ name }) => name);
  }
}

function rolloutItem() {
  const [name, state, why] = [h("strong"), h("span", { class: "state" }), h("span")];
  const share = h("progress", { max: 100 });
  const [before, now] = [h("span", { class: "notes" }), h("span", { class: "notes" })];
  setAttribute(why, "class", "why-so");
  const head = h("span", { class: "row" }, name, state);
  const element = h("li", {}, head, share, now, before, why);
  const update = (one: RolloutView): void => {
    const { phase, weight, reason, waitsFor } = one;
    setAttribute(element, "data-health", PHASE_HEALTH[phase]);
    setText(name, one.name);
    setText(state, `${phase}, ${weight} %`);
    share.value = weight;
    setAttribute(share, "aria-label", `share of ${versionText(one.to)}`);
    setText(now, `${versionText(one.to)}: ${figuresText(one.now)}`);
    setText(before, `${versionText(one.from)}: ${figuresText(one.before)}`);
    setText(why, waitsFor === undefined ? reason : `waits for ${waitsFor}`);
  };
  return { element, update };
}

const versionText = ({ host, subset }: RolloutView["to"]): string =>
  subset === undefined ? host : `${host} ${subset}`;

function figuresText({ requests, successRatio, p95Ms }: VersionFigures): string {
  if (requests === 0) return "no requests";
  return `${requests} requests, ${successText({ successRatio })} good, p95 ${msText(p95Ms)}`;
}
