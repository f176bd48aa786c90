// Resolves a name's addresses of one family by trying the host's resolvers in order. The first
// valid response is final, even a negative one. As in libc, a resolver that fails (SERVFAIL,
// REFUSED, timeout, malformed response) is skipped.
import type { Timers } from "#agent/base/clock.ts";
import { isVirtual } from "#agent/base/net/ip-text.ts";
import {
  type LookedUp,
  type LookupType,
  questionEndOf,
  readLookup,
  writeLookup,
} from "#agent/protocol/dns-lookup.ts";
import { DnsExchange, type Forwarders } from "./forwarder.ts";

export interface LookupDeps {
  readonly forwarders: Forwarders;
  readonly timers: Timers;
  /** 16 bits from a cryptographic source. */
  randomId(): number;
}

export type LookupOutcome =
  | { readonly is: "resolved"; readonly found: LookedUp; readonly resolver: string }
  /** All resolvers failed. `reason` describes the last failure. */
  | { readonly is: "failed"; readonly reason: string };

export interface Question {
  readonly name: string;
  readonly type: LookupType;
  /** Skips a resolver that returns a virtual IP. It has forwarded the query to an agent. */
  readonly isOutsideMesh?: boolean;
}

/** Calls `done` exactly once, possibly synchronously. */
export function lookUp(
  { name, type, isOutsideMesh = false }: Question,
  resolvers: readonly string[],
  deps: LookupDeps,
  done: (outcome: LookupOutcome) => void,
): void {
  const query = writeLookup(name, type);
  const tryResolver = (index: number, transport: "udp" | "tcp", reason: string): void => {
    const resolver = resolvers[index];
    if (resolver === undefined) {
      done({ is: "failed", reason });
      return;
    }
    new DnsExchange(query, questionEndOf(name), deps.randomId(), {
      timers: deps.timers,
      next: () => tryResolver(index + 1, "udp", `${resolver} does not respond`),
      done: (message) => {
        const read = readLookup(message, name, type);
        if (read.ok && isOutsideMesh && read.value.addresses.some(isVirtual))
          tryResolver(index + 1, "udp", `${resolver} responds with a virtual IP`);
        else if (read.ok) done({ is: "resolved", found: read.value, resolver });
        else if (read.error === "truncated" && transport === "udp")
          tryResolver(index, "tcp", reason);
        else tryResolver(index + 1, "udp", `${resolver} responds with ${read.error}`);
      },
    }).start((events) => deps.forwarders.open(resolver, transport, events));
  };
  tryResolver(0, "udp", "resolv.conf of this host names no resolver");
}
