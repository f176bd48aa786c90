// Runs the checks of a cluster from this server. They change nothing, in the cluster or in the mesh.
import {
  type ClusterFinding,
  expectsIstio,
  istioNamespaceOf,
  requiredPermissions,
  sharesRoot,
} from "#agent/api/operator/clusters.ts";
import { kubernetesClient } from "#registry/sources/kubernetes/client.ts";
import { SourceFailure } from "#registry/sources/source.ts";
import { checkIstio, checkNoIstio } from "./check-istio.ts";
import { checkRoute } from "./check-route.ts";
import { checkExpiry, checkPermissions } from "./check-token.ts";
import type { ClusterDeps } from "./deps.ts";
import { type ClusterRequest, findingsOf } from "./findings.ts";
import type { ConnectedCluster } from "./stored-clusters.ts";

const SILENCE_MS = 10_000;
/** The CLI waits for a minute. */
const DEADLINE_MS = 45_000;

/** `periodic` omits the permissions and the route, so that it costs one request. */
export async function checkCluster(
  { spec, credentials }: ConnectedCluster,
  depth: "full" | "periodic",
  deps: ClusterDeps,
  cancel: AbortSignal,
): Promise<ClusterFinding[]> {
  const client = kubernetesClient(
    credentials,
    "the permissions of `meshctl cluster connect --print-rbac`",
    deps.timers,
  );
  const signal = AbortSignal.any([AbortSignal.timeout(DEADLINE_MS), cancel]);
  const request: ClusterRequest = async (path, schema, body) => {
    const call = { signal, body, silenceMs: () => SILENCE_MS };
    return (await client.json(new URL(path, credentials.address), call, schema)).value;
  };
  const findings = checkExpiry(credentials.token, deps.clock.wallMs());
  try {
    if (depth === "full") findings.push(await checkPermissions(request, requiredPermissions(spec)));
    if (findings.some(({ level }) => level === "error")) return findings;
    if (!expectsIstio(spec)) findings.push(...(await checkNoIstio(request)));
    if (sharesRoot(spec))
      findings.push(...(await checkIstio(request, istioNamespaceOf(spec), deps.issuer)));
    if (depth === "full" && spec.discovery !== undefined) {
      const hosts = (await deps.state()).hosts.map(({ name }) => name);
      findings.push(await checkRoute(request, spec.discovery, hosts, deps));
    }
  } catch (cause) {
    if (!(cause instanceof SourceFailure)) throw cause;
    const hint =
      cause.status === 0
        ? "check that the config servers reach this address, and that the CA is the API server's"
        : cause.hint;
    findings.push(
      findingsOf("access").error(
        `the config server cannot read the cluster: ${cause.message}`,
        hint,
      ),
    );
  }
  return findings;
}
