// The list of policies and routes, and the detail view of one resource with its YAML, scope and
// history.
import type {
  Author,
  PoliciesPage,
  PolicyRow,
  ResourcePage,
} from "#agent/api/operator/page-views.ts";
import { addressOf, link } from "#registry/dashboard/page/ui/address.ts";
import { type Child, h } from "#registry/dashboard/page/ui/dom.ts";
import {
  backLink,
  badge,
  changeLink,
  copyable,
  dataUrl,
  facts,
  knownNames,
  links,
  listOrDetail,
  namedResourceLink,
  remarks,
  resourceLink,
  twoLines,
  when,
} from "#registry/dashboard/page/ui/parts.ts";
import { Table } from "#registry/dashboard/page/ui/table.ts";
import type { Source, ViewKind } from "#registry/dashboard/page/ui/view.ts";
import { changeTable } from "./changes.ts";

const EVERY_MS = 30_000;
const NO_MATCH = "matches nothing";
const HIDDEN_NOTE =
  "Values that may be secrets are hidden, so do not apply this text. `meshctl get KIND NAME -o yaml` prints them.";

export const POLICIES: ViewKind = {
  path: "policies",
  title: "Policies",
  about:
    "Policies and routes, with the parts of the mesh that they match. Explain shows which one decides a call.",
  open: (closed) => listOrDetail("resource", policyList(), resourceDetail(), closed),
  find: async () =>
    (await knownNames()).resources.map((one) => ({
      name: one.name,
      kind: `${one.kind} in ${one.namespace}`,
      href: resourceLink(one).hash,
    })),
};

const authorCell = (author: Author | undefined, nowMs: number): Child =>
  author ? twoLines(author.user, changeLink(author, when(author.atMs, nowMs))) : "not recorded";

function policyList(): Source<PoliciesPage> {
  let nowMs = 0;
  const qualifiedNameOf = ({ namespace, name }: PolicyRow): string => `${namespace}/${name}`;
  const table = new Table<PolicyRow>({
    caption: "Policies and routes",
    columns: [
      {
        title: "Name",
        cell: (one) => resourceLink(one, qualifiedNameOf(one)),
        sortBy: qualifiedNameOf,
      },
      {
        title: "Kind",
        cell: (one) => h("span", { class: "word" }, one.kind),
        sortBy: (one) => one.kind,
      },
      { title: "Effect", cell: (one) => one.effect },
      {
        title: "Matches",
        cell: (one) =>
          one.isEmpty ? twoLines(badge(NO_MATCH, "degraded"), one.matches) : one.matches,
        sortBy: (one) => Number(!one.isEmpty),
      },
      {
        title: "Last change",
        cell: (one) => authorCell(one.author, nowMs),
        sortBy: (one) => -(one.author?.version ?? 0),
      },
    ],
    keyOf: (one) => `${one.kind} ${qualifiedNameOf(one)}`,
    textOf: (one) =>
      [
        qualifiedNameOf(one),
        one.kind,
        one.effect,
        one.matches,
        one.author?.user,
        one.isEmpty ? NO_MATCH : "",
      ].join(" "),
    healthOf: ({ isEmpty }) => (isEmpty ? "degraded" : "ok"),
    empty: "The mesh has no policy or route yet. The command meshctl apply stores them.",
  });
  return {
    url: () => dataUrl("policies"),
    everyMs: EVERY_MS,
    show(page) {
      nowMs = page.nowMs;
      return [remarks([page.problem], "degraded"), table.show(page.policies)];
    },
  };
}

function resourceDetail(): Source<ResourcePage> {
  let nowMs = 0;
  const history = changeTable(() => nowMs, "The audit has no change of this resource.");
  const nameIn = (params: URLSearchParams) => {
    const [kind = "", namespace = "", name = ""] = (params.get("resource") ?? "").split("/");
    return { kind, namespace, name };
  };
  return {
    url: (params) => dataUrl("resource", nameIn(params)),
    everyMs: EVERY_MS,
    controls: backLink("policies", "All policies and routes"),
    show({ stored, changes, problem, nowMs: atMs }, params) {
      nowMs = atMs;
      const { kind, namespace, name } = nameIn(params);
      return [
        h(
          "h2",
          { class: "titled" },
          `${kind} ${namespace}/${name}`,
          stored ? undefined : badge("deleted", "idle"),
        ),
        ...(stored ? storedParts(stored, nowMs) : []),
        h("h2", {}, "History"),
        remarks([problem], "degraded"),
        history.show(changes),
      ];
    },
  };
}

function storedParts(stored: NonNullable<ResourcePage["stored"]>, nowMs: number): Child[] {
  const { reach, author, effect, warnings, yaml, hasHiddenValues } = stored;
  const serviceLink = (host: string) => link(addressOf("services", { host }), host);
  return [
    remarks(warnings, "degraded"),
    facts({
      Effect: effect,
      "Last change": authorCell(author, nowMs),
      "Applies to": reach?.isEmpty
        ? twoLines(reach.scope, badge(NO_MATCH, "degraded"))
        : reach?.scope,
      Workloads: links(reach?.workloads ?? [], (one) => namedResourceLink("Workload", one)),
      Services: links(reach?.services ?? [], serviceLink),
      Parents: links(reach?.parents ?? [], (one) => resourceLink(one)),
    }),
    h("h2", {}, "Text"),
    remarks([hasHiddenValues ? HIDDEN_NOTE : undefined]),
    copyable(yaml.trimEnd(), "The resource as YAML"),
  ];
}
