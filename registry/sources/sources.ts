// All sources of one server, and their state for `meshctl status`.
import { REGISTRY_SOURCE, sourceOf } from "../../agent/api/operator/discovered.ts";
import type { SourceStatus } from "../../agent/api/operator/operator-api.ts";
import type { ConsulAccess } from "../store/open-consul.ts";
import type { MeshState } from "../store/store.ts";
import { changeOfPart, storedPart } from "./part-change.ts";
import { SourceRunner, type SourceRunnerDeps } from "./runner.ts";
import type { SourcesFile } from "./sources-file.ts";

export class Sources {
  readonly #deps: SourceRunnerDeps;
  readonly #runners: SourceRunner[] = [];

  constructor(deps: SourceRunnerDeps) {
    this.#deps = deps;
  }

  /** Deletes the parts that `file` says to forget, and follows the others. `registry`: the Consul that holds the mesh's state. */
  async start({ sources, forget = [] }: SourcesFile, registry?: ConsulAccess): Promise<void> {
    const { clock, discover, log } = this.#deps;
    const nothing = { services: [], tasks: [], notes: [] };
    for (const name of forget) {
      if (name === REGISTRY_SOURCE && registry !== undefined) continue;
      const done = await discover(
        name,
        (state) => changeOfPart(name, nothing, state, clock.wallMs()).change,
      );
      if (!done.ok) log.error("cannot forget a source", { source: name, cause: done.error.code });
    }
    if (sources.length === 0 && registry === undefined) return;
    // Most servers follow no platform, and do not load their clients.
    const { openSources } = await import("./open-sources.ts");
    for (const source of openSources(sources, registry, this.#deps)) {
      const runner = new SourceRunner(source, this.#deps);
      this.#runners.push(runner);
      runner.start();
    }
  }

  async stop(): Promise<void> {
    await Promise.all(this.#runners.map((runner) => runner.stop()));
  }

  /** Sorted by name. A stored part that this server does not follow is listed too: another server may follow it. */
  statuses(state: MeshState): SourceStatus[] {
    const runners = new Map(this.#runners.map((runner) => [runner.source.name, runner]));
    const stored = [...state.discovered.map(sourceOf), ...(state.tasks ?? []).map((t) => t.source)];
    return [...new Set([...runners.keys(), ...stored])].sort().map((name) => {
      const { services, tasks } = storedPart(name, state);
      const runner = runners.get(name);
      return {
        name,
        ...(runner === undefined
          ? unfollowed(name)
          : { type: runner.source.type, ...runner.status }),
        services: services.length,
        endpoints: services.reduce((sum, { endpoints }) => sum + endpoints.length, 0),
        tasks: tasks.length,
      };
    });
  }
}

const unfollowed = (name: string) =>
  ({
    state: "unfollowed",
    problem: "this server is not configured to follow it",
    next: `add it to the --sources file, or delete its services with \`forget: [${name}]\` there`,
    notes: [],
  }) as const;
