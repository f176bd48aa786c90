// The dashboard's views, in navigation order. The browser tests visit every one.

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
import { TRAFFIC } from "./views/traffic-view.ts";

export const VIEWS: readonly ViewKind[] = [
  GRAPH,
  TRAFFIC,
  RECORDINGS,
  REFUSED,
  HOSTS,
  GATEWAYS,
  POLICIES,
  QUOTAS,
  EXPLAIN,
  CERTIFICATES,
  CHANGES,
  // The proposal stays last: it matters only while a mesh is being adopted.
  PROPOSAL,
];
