// Pins upstream connections for NTLM and Negotiate. These schemes authenticate a connection, not a
// request (RFC 4559 6), so later requests on it run as that user. An upstream connection that
// carried such a login therefore belongs to one client connection until either closes. Both agents
// do this, so it holds end to end.
import { hasUnread, type Stream } from "#agent/base/net/net.ts";
import type { Head } from "#agent/protocol/http1/head.ts";
import type { HttpUpstream } from "#agent/proxy/upstream/http-upstream.ts";
import type { UpstreamCluster } from "#agent/proxy/upstream/upstream-cluster.ts";

/** A downstream connection. */
export interface Client {
  readonly from: Stream;
}

/**
 * Kerberos and Nego2 are older and newer names for Negotiate (MS-N2HT). A field may list several
 * schemes.
 */
const SCHEME = /(?:^|,)\s*(?:ntlm|negotiate|nego2|kerberos)(?=$|[\s,])/i;

export const requestsLogin = (head: Head): boolean => names(head, "authorization");
export const offersLogin = (head: Head): boolean => names(head, "www-authenticate");

function names(head: Head, field: string): boolean {
  for (let at = head.find(field); at >= 0; at = head.find(field, at + 1))
    if (mayName(head, at) && SCHEME.test(head.value(at))) return true;
  return false;
}

const COMMA = 44;
const [A, K, N, Z] = [97, 107, 110, 122];

/**
 * A fast check that avoids decoding long tokens such as `Bearer ...`. False for a single scheme
 * that starts with another letter.
 */
function mayName({ bytes, fields }: Head, index: number): boolean {
  const [start, end] = [fields[index * 4 + 2] as number, fields[index * 4 + 3] as number];
  const first = (bytes[start] as number) | 32;
  const isOther = first >= A && first <= Z && first !== K && first !== N;
  return !isOther || bytes.subarray(start, end).includes(COMMA);
}

/**
 * Pins the upstream to its client. For an HTTP/2 client it is closed instead: that client may be a
 * load balancer, whose users share its connection and virtual connections.
 */
export function pinToClient(
  upstream: HttpUpstream,
  client: Client,
  pinnedUpstreams: PinnedUpstreams,
): void {
  if (client.from.http2Client !== undefined) upstream.close();
  else upstream.cluster.release(upstream, () => pinnedUpstreams.pin(client, upstream));
}

/** The pinned upstream connections of one thread, stored here between their clients' requests. */
export class PinnedUpstreams {
  readonly #upstreams = new Map<Client, HttpUpstream>();

  pin(client: Client, upstream: HttpUpstream): void {
    this.end(client);
    this.#upstreams.set(client, upstream);
  }

  /** Returns the client's pinned connection to that cluster, if it is still open. */
  take(client: Client, cluster: UpstreamCluster): HttpUpstream | undefined {
    if (this.#upstreams.size === 0) return undefined;
    const upstream = this.#upstreams.get(client);
    if (upstream === undefined || upstream.cluster !== cluster) return undefined;
    this.#upstreams.delete(client);
    const { stream } = upstream;
    if (stream.isOpen && !hasUnread(stream) && !upstream.isEndpointGone) return upstream;
    upstream.close();
    return undefined;
  }

  has(client: Client): boolean {
    return this.#upstreams.has(client);
  }

  end(client: Client): void {
    if (this.#upstreams.size === 0) return;
    const upstream = this.#upstreams.get(client);
    this.#upstreams.delete(client);
    upstream?.close();
  }
}
