// Repeats the cheap checks of each connected cluster, for the mesh's list of problems.
import type { ClusterFinding } from "#agent/api/operator/clusters.ts";
import type { MeshProblem } from "#agent/api/operator/mesh-problem.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { ClusterDeps } from "./deps.ts";
import { findingsOf } from "./findings.ts";
import { isConnected, type StoredCluster } from "./stored-clusters.ts";

const CHECK_EVERY_MS = 60_000;

export class ClusterMonitor {
  problems: readonly MeshProblem[] = [];
  readonly #deps: ClusterDeps;
  readonly #task: PeriodicTask;
  readonly #stop = new AbortController();
  #clusters: readonly StoredCluster[] = [];

  constructor(deps: ClusterDeps) {
    this.#deps = deps;
    const everyMs = () => (this.#clusters.length === 0 ? undefined : CHECK_EVERY_MS);
    this.#task = new PeriodicTask({ everyMs }, deps, async () => {
      const problems = await Promise.all(
        this.#clusters.map((cluster) => this.#findProblems(cluster)),
      );
      this.problems = problems.flat();
    });
  }

  /** Checks at once, by default the same clusters. */
  refresh(clusters = this.#clusters): void {
    this.#clusters = clusters;
    void this.#task.request();
  }

  /** Returns no finding for a cluster that needs no token and has none. */
  async check(cluster: StoredCluster, depth: "full" | "periodic"): Promise<ClusterFinding[]> {
    const { name, spec } = cluster;
    if (this.#deps.fileSources.includes(name))
      return [
        findingsOf("name").error(
          `the --sources file also has a source named ${name}`,
          "give the cluster another name",
        ),
      ];
    if (isConnected(cluster)) {
      const { checkCluster } = await import("./check-cluster.ts");
      return checkCluster(cluster, depth, this.#deps, this.#stop.signal);
    }
    if ((spec?.discovery ?? spec?.export) === undefined) return [];
    return [
      findingsOf("token").error(
        "the config servers have no token for the cluster",
        `run \`meshctl cluster connect ${name}\` with --kubeconfig, or with --api-server and --token-file`,
      ),
    ];
  }

  async #findProblems(cluster: StoredCluster): Promise<MeshProblem[]> {
    const findings = await this.check(cluster, "periodic");
    // Further roots are no alarm. All are warnings, because the graph reports traffic that fails.
    return findings
      .filter(({ check, level }) => level === "error" || (level === "warning" && check === "token"))
      .map(({ message, hint = "" }) => ({
        severity: "warning",
        code: "cluster_check_failed",
        place: `cluster ${cluster.name}`,
        message,
        hint,
      }));
  }

  stop(): Promise<void> {
    this.#stop.abort();
    return this.#task.close();
  }
}
