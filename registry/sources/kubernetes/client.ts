// The client of a Kubernetes API server, which authenticates with a service account's token.

import type { ClusterCredentials } from "#agent/api/operator/clusters.ts";
import type { Timers } from "#agent/base/clock.ts";
import { PlatformClient } from "#registry/sources/platform-client.ts";

/** A page of 500 objects of 128 KiB each. */
const RESPONSE_BYTES_MAX = 67_108_864;

/** `rights` completes the hint after a 401 or 403, for example "list and watch on pods". */
export function kubernetesClient(
  { token, ca }: ClusterCredentials,
  rights: string,
  timers: Timers,
): PlatformClient {
  return new PlatformClient(
    {
      ca,
      responseBytesMax: RESPONSE_BYTES_MAX,
      headers: () => ({ authorization: `Bearer ${token}` }),
      whenRefused: `give the service account ${rights}, and check that its token is valid`,
    },
    timers,
  );
}
