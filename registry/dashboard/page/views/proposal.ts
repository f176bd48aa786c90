// Shows the proposal of `meshctl adopt`: each Workload with its ports, clients and evidence, the
// steps so far, and the YAML.

import { PHASE_HEALTH, phaseText } from "#agent/api/operator/change-phases.ts";
import type { ProposalPage, ProposedPort, ProposedWorkload } from "#agent/api/operator/proposal.ts";
import type { StepView } from "#agent/api/session/adoption.ts";
import { h } from "#registry/dashboard/page/ui/dom.ts";
import { stateLabel } from "#registry/dashboard/page/ui/parts.ts";
import { emptyState, loadedView, type ViewKind } from "#registry/dashboard/page/ui/view.ts";

const REFRESH_MS = 3_000;
const CALLERS_LISTED_MAX = 20;

export const PROPOSAL: ViewKind = {
  path: "proposal",
  title: "Proposal",
  about: "The Workloads and policies that meshctl adopt derives from the observed traffic.",
  open(closed) {
    const body = h("div");
    let rendered = "";
    const show = (page: ProposalPage): HTMLElement[] => {
      const text = `${page.adopted.join()} ${page.yaml}`;
      // Do not redraw an unchanged proposal, so that the user's text selection survives.
      if (text !== rendered)
        body.replaceChildren(...(page.observed.length === 0 ? nothingYet() : parts(page)));
      rendered = text;
      return [h("ul", { class: "plain steps" }, ...page.steps.map(stepItem)), body];
    };
    const url = (): string => "/dashboard/proposal";
    const view = loadedView({ url, everyMs: REFRESH_MS, show }, closed);
    view.element.classList.add("proposal");
    return view;
  },
};

const nothingYet = (): readonly HTMLElement[] => [
  emptyState(
    "No host has sent an observation. Run this as root on each joined host:",
    "meshctl adopt --observe",
  ),
];

function parts({
  observed,
  workloads,
  excluded,
  adopted,
  yaml,
  warnings,
}: ProposalPage): HTMLElement[] {
  const watches = observed.map(({ host, from, until }) => `${host} for ${spanText(from, until)}`);
  const cards = workloads.map((one) => card(one, adopted.includes(one.name)));
  const rows = excluded.map(({ host, listener, reason }) =>
    h("tr", {}, h("td", {}, host), h("td", {}, listener), h("td", {}, reason)),
  );
  return [
    h(
      "p",
      { class: "lead" },
      `Observed ${watches.join(", ")}. Callers of other times are missing, and will be refused. To apply it: `,
      h("code", {}, "meshctl adopt --apply"),
    ),
    ...warnings.map((line) => h("p", { class: "state", "data-health": "degraded" }, line)),
    h("div", { class: "cards" }, ...cards),
    ...(rows.length === 0
      ? []
      : [h("h2", {}, "Excluded"), h("table", {}, h("tbody", {}, ...rows))]),
    h("details", {}, h("summary", {}, "As YAML"), h("pre", { class: "mono" }, yaml)),
  ];
}

function card({ name, hosts, process: owner, services }: ProposedWorkload, isAdopted: boolean) {
  const state = isAdopted ? stateLabel("in the mesh", "ok") : stateLabel("proposed", "idle");
  return h(
    "article",
    {},
    h("span", { class: "row" }, h("strong", {}, name), state),
    h(
      "p",
      { class: "problem" },
      `${Object.entries(owner).flat().join(" ")} on ${hosts.join(", ")}`,
    ),
    ...services.flatMap((service) => service.ports.map((port) => portPart(service.name, port))),
    services.length === 0 ? h("p", { class: "port" }, "It only calls other services.") : undefined,
  );
}

function portPart(service: string, port: ProposedPort): HTMLElement {
  const { appProtocol = "detected for each connection", callers, isOpen } = port;
  const unit = port.protocol === "udp" ? "datagram" : "call";
  const rows = callers
    .slice(0, CALLERS_LISTED_MAX)
    .map(({ description, account, count }) =>
      h(
        "tr",
        {},
        h("td", {}, description),
        h("td", {}, isOpen ? "" : account === undefined ? "by address" : "by identity"),
        h("td", {}, `${count.toLocaleString("en")} ${unit}${count === 1 ? "" : "s"}`),
      ),
    );
  const more = callers.length - rows.length;
  return h(
    "div",
    { class: "port" },
    h(
      "span",
      { class: "row" },
      h("code", {}, `${service}:${port.port}`),
      h("span", {}, appProtocol),
    ),
    h("p", { class: "problem" }, `${port.program}: ${port.reason}`),
    isOpen
      ? h("p", { class: "state", "data-health": "degraded" }, "Open to all: many or public callers")
      : undefined,
    h("table", {}, h("tbody", {}, ...rows)),
    more > 0 ? h("p", { class: "problem" }, `and ${more} more callers`) : undefined,
  );
}

function stepItem(step: StepView): HTMLElement {
  const { title, by, phase, notes } = step;
  return h(
    "li",
    { "data-health": PHASE_HEALTH[phase] },
    h(
      "span",
      { class: "row" },
      h("span", {}, `Step by ${by}: ${title}`),
      h("span", { class: "state" }, phaseText(step)),
    ),
    h("p", { class: "problem" }, notes.join("; ")),
  );
}

function spanText(from: string, until: string): string {
  const seconds = Math.round((Date.parse(until) - Date.parse(from)) / 1_000);
  if (seconds < 120) return `${seconds} s`;
  return seconds < 7_200 ? `${Math.round(seconds / 60)} min` : `${Math.round(seconds / 3_600)} h`;
}
