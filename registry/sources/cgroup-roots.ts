// The cgroups below which the platforms start their tasks.
import type { SourcesFile } from "./sources-file.ts";

/** The defaults of Mesos' `cgroups_root` and Nomad's `cgroup_parent`. */
export const CGROUP_ROOT = { mesos: "mesos", nomad: "nomad.slice" } as const;

/** By the name of each source that has tasks. */
export const cgroupRootsOf = (file: SourcesFile | undefined): ReadonlyMap<string, string> =>
  new Map(
    file?.sources.flatMap((source) =>
      (["mesos", "nomad"] as const).flatMap((kind) =>
        source[kind] ? [[source.name, source[kind].cgroupRoot ?? CGROUP_ROOT[kind]] as const] : [],
      ),
    ),
  );
