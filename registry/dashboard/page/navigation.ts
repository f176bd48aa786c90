// The views, in the order of the navigation. The browser tests visit every one.
import { CERTIFICATES } from "./certificates.ts";
import { CHANGES } from "./changes.ts";
import { EXPLAIN } from "./explain.ts";
import { GRAPH } from "./graph-view.ts";
import { HOSTS } from "./hosts.ts";
import { POLICIES } from "./policies.ts";
import { PROPOSAL } from "./proposal.ts";
import { RECORDINGS } from "./recordings.ts";
import { REFUSED } from "./refused.ts";
import { TRAFFIC } from "./traffic-view.ts";
import type { ViewKind } from "./view.ts";

export const VIEWS: readonly ViewKind[] = [
  GRAPH,
  TRAFFIC,
  RECORDINGS,
  REFUSED,
  HOSTS,
  POLICIES,
  EXPLAIN,
  CERTIFICATES,
  CHANGES,
  // The proposal stays last: it matters only while a mesh is being adopted.
  PROPOSAL,
];
