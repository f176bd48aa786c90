// The client of a Kubernetes API server, which authenticates with a service account's token.

import type { ClusterCredentials } from "#agent/api/operator/clusters.ts";
import type { Timers } from "#agent/base/clock.ts";
import { PlatformClient, readCredential } from "#registry/sources/platform-client.ts";
import type { KubernetesConfig } from "#registry/sources/sources-file.ts";

/** `rights` completes the hint after a 401 or 403, for example "list and watch on pods". */
export function kubernetesClient(
  {
    tokenFile = "",
    caFile,
    token,
    ca,
  }: Partial<Pick<KubernetesConfig, "tokenFile" | "caFile"> & ClusterCredentials>,
  rights: string,
  timers: Timers,
): PlatformClient {
  return new PlatformClient(
    {
      ca,
      caFile,
      headers: () => ({ authorization: `Bearer ${token ?? readCredential(tokenFile)}` }),
      whenRefused: `give the service account ${rights}, and check that its token is valid`,
    },
    timers,
  );
}
