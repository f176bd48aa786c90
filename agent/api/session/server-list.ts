// The list of config servers that a server sends to its agents, for failover
// (docs/design/config-push.md).
import { err, ok, type Result } from "#agent/base/result.ts";

/** Maximum number of servers in a list, and of URLs per server. */
export const SERVERS_MAX = 16;
export const SPREAD_MS_MAX = 8_192;

/** Sent after the hello, and again when it changes. */
export interface ServerList {
  readonly type: "servers";
  /** The https URLs of each running server, the preferred one first. */
  readonly servers: readonly (readonly string[])[];
  /**
   * Reconnect jitter. An agent that loses its session waits a random part of this time, so that
   * agents do not all reconnect at once.
   */
  readonly spreadMs: number;
}

export const isUrlList = (value: unknown, countMax = SERVERS_MAX): value is string[] =>
  Array.isArray(value) &&
  value.length <= countMax &&
  value.every((url) => typeof url === "string" && url.length <= 300 && isHttpsUrl(url));

export function parseServerList(message: {
  readonly [name: string]: unknown;
}): Result<ServerList, string> {
  const { servers, spreadMs } = message;
  if (
    !Array.isArray(servers) ||
    servers.length > SERVERS_MAX ||
    !servers.every((s) => isUrlList(s))
  )
    return err("the list of servers is malformed");
  if (typeof spreadMs !== "number" || !(spreadMs >= 0)) return err("spreadMs is not a duration");
  return ok({ type: "servers", servers, spreadMs: Math.min(spreadMs, SPREAD_MS_MAX) });
}

/** Every server's first URL, then every server's second, and so on. A dead server then costs one attempt before the next is tried. */
export function interleaved(servers: ServerList["servers"]): string[] {
  const ranks = Array.from({ length: SERVERS_MAX }, (_, rank) => rank);
  return [...new Set(ranks.flatMap((rank) => servers.flatMap((urls) => urls[rank] ?? [])))];
}

/**
 * Accepts only an https origin, because a path or credentials in the URL would be sent to
 * unintended destinations.
 */
export function isHttpsUrl(text: string): boolean {
  const url = URL.parse(text);
  return (
    url?.protocol === "https:" && url.pathname === "/" && url.username === "" && url.search === ""
  );
}
