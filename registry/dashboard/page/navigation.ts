// The dashboard's tabs and views, in navigation order. The browser tests visit every one.

import { GRAPH } from "./graph/graph-view.ts";
import type { ViewKind } from "./ui/view.ts";
import { CERTIFICATES } from "./views/certificates.ts";
import { CHANGES } from "./views/changes.ts";
import { EXPLAIN } from "./views/explain.ts";
import { GATEWAYS } from "./views/gateways.ts";
import { HOSTS } from "./views/hosts.ts";
import { POLICIES } from "./views/policies.ts";
import { PROPOSAL } from "./views/proposal.ts";
import { QUOTAS } from "./views/quotas.ts";
import { RECORDINGS } from "./views/recordings.ts";
import { REFUSED } from "./views/refused.ts";
import { SERVICES } from "./views/services.ts";

export interface Tab {
  readonly title: string;
  /** The tab opens the first view. Each view links to the others, beside its heading. */
  readonly views: readonly [ViewKind, ...ViewKind[]];
}

/** At most six. A new view joins the tab of its subject. */
export const TABS: readonly Tab[] = [
  { title: "Graph", views: [GRAPH] },
  { title: "Services", views: [SERVICES, GATEWAYS] },
  { title: "Failures", views: [RECORDINGS, REFUSED] },
  { title: "Policies", views: [POLICIES, EXPLAIN, QUOTAS, PROPOSAL] },
  { title: "Hosts", views: [HOSTS, CERTIFICATES] },
  { title: "Changes", views: [CHANGES] },
];

export const VIEWS: readonly ViewKind[] = TABS.flatMap(({ views }) => views);
