// The client of a Kubernetes API server, which authenticates with a service account's token.

import type { ClusterCredentials } from "#agent/api/operator/clusters.ts";
import type { Timers } from "#agent/base/clock.ts";
import { PlatformClient } from "#registry/sources/platform-client.ts";

/** `rights` completes the hint after a 401 or 403, for example "list and watch on pods". */
export function kubernetesClient(
  { token, ca }: ClusterCredentials,
  rights: string,
  timers: Timers,
): PlatformClient {
  return new PlatformClient(
    {
      ca,
      headers: () => ({ authorization: `Bearer ${token}` }),
      whenRefused: `give the service account ${rights}, and check that its token is valid`,
    },
    timers,
  );
}
