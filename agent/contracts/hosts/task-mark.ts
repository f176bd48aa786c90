// The label and annotation that mark a Workload generated for a task by the config server
// (registry/model/task-members.ts). See docs/design/sources.md.
import { tryParseJson } from "#agent/base/format/json.ts";
import { CGROUPS_MAX, isCgroupPath } from "./cgroup-path.ts";
import { isContainerName } from "./containers-line.ts";

type Texts = { readonly [name: string]: string };

/** Its value is the name of the TaskWorkload. */
export const TASK_LABEL = "ironmesh.dev/task-workload";
/** Its value is a TaskLocations as JSON. */
export const LOCATIONS_ANNOTATION = "ironmesh.dev/task-places";
/** On any Workload: the hosts, separated by commas, on which it admits no client and has no identity. */
export const CLOSED_ANNOTATION = "ironmesh.dev/closed-on";
/** 12 hex digits, so that a task's author cannot cheaply choose an id that gives another task's name. */
const TAG_LENGTH = 12;

/** Locations of a task's processes, in addition to those in `spec.process`. */
export interface TaskLocations {
  readonly cgroups?: readonly string[];
  /** Names in Docker or podman. */
  readonly containers?: readonly string[];
  /** A file in /run/netns. */
  readonly networkNamespace?: string;
}

/** `hash`: hex digits that stay the same for the task's life. */
export const taskName = (taskWorkload: string, hash: string): string =>
  `${taskWorkload.slice(0, 62 - TAG_LENGTH)}-${hash.slice(0, TAG_LENGTH)}`;

/**
 * Returns the TaskWorkload's name, or undefined if the Workload is not a task's. The label alone is
 * not enough, because a namespace's writers can edit labels.
 */
export function taskWorkloadOf(workload: string, labels: Texts): string | undefined {
  const named = labels[TASK_LABEL];
  if (named === undefined) return undefined;
  const tag = workload.slice(-TAG_LENGTH);
  return /^[0-9a-f]+$/.test(tag) && workload === taskName(named, tag) ? named : undefined;
}

/** Undefined: the Workload is not a task's. Invalid entries are dropped, so they give no process an identity. */
export function readTaskLocations(workload: {
  readonly name: string;
  readonly labels: Texts;
  readonly annotations?: Texts | undefined;
}): TaskLocations | undefined {
  if (taskWorkloadOf(workload.name, workload.labels) === undefined) return undefined;
  const given = mappingOf(workload.annotations?.[LOCATIONS_ANNOTATION] ?? "{}");
  // These names have no slash, and do not begin with a dot.
  const [networkNamespace] = validOf([given["networkNamespace"]], isContainerName);
  return {
    cgroups: validOf(given["cgroups"], isCgroupPath),
    containers: validOf(given["containers"], isContainerName),
    ...(networkNamespace === undefined ? {} : { networkNamespace }),
  };
}

function mappingOf(json: string): { readonly [name: string]: unknown } {
  const value = tryParseJson(json);
  return typeof value === "object" ? { ...value } : {}; // invalid JSON lists no location
}

const validOf = (list: unknown, isValid: (text: string) => boolean): string[] =>
  (Array.isArray(list) ? list : [])
    .filter((one): one is string => typeof one === "string" && isValid(one))
    .slice(0, CGROUPS_MAX);
