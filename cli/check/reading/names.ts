// Tests DNS as local programs see it: queries the resolvers of resolv.conf by UDP (RFC 1035),
// through the capture if there is one.
import { createSocket } from "node:dgram";
import { isIP, isIPv6 } from "node:net";
import type { DecodedPacket } from "dns-packet";
import { readText } from "#agent/io/host-files.ts";
import { runProgram, TIMED_OUT } from "#agent/io/program.ts";

export interface NamesFacts {
  /** At most three, as in glibc. */
  readonly resolvers: readonly string[];
  /** Why an agent with these options could not capture them. */
  readonly refusal: string | undefined;
  /** The lookup of a mesh name. Undefined if no such name is available here. */
  readonly mesh: MeshLookup | undefined;
  /**
   * The same lookup through systemd-resolved's NSS module. Undefined if this host does not use it.
   */
  readonly byResolved: MeshLookup | undefined;
  /** Whether each resolver responds at all to a query for an external name. */
  readonly external: readonly { readonly resolver: string; readonly result: LookupResult }[];
}
export interface MeshLookup {
  readonly name: string;
  readonly expected: string;
  readonly result: LookupResult;
}

export type LookupResult =
  | { readonly is: "answer"; readonly code: string; readonly addresses: readonly string[] }
  | { readonly is: "silence"; readonly why: string };

export function readResolvConf(text = readText("/etc/resolv.conf") ?? ""): readonly string[] {
  return text
    .split("\n")
    .map((line) => /^\s*nameserver\s+(\S+)/.exec(line)?.[1] ?? "")
    .filter((address) => isIP(address) !== 0)
    .slice(0, 3);
}

/** The root zone, for which any resolver can respond. */
export const EXTERNAL_NAME = ".";

/**
 * Retransmit interval. A packet may be lost, and those to an agent that has just died are dropped
 * for a second.
 */
const RETRANSMIT_MS = 300;

export async function queryResolver(
  resolver: string,
  question: { readonly name: string; readonly type: "A" | "NS" },
  timeoutMs: number,
  port = 53,
): Promise<LookupResult> {
  const { decode, encode } = await import("dns-packet");
  const id = 1 + Math.floor(Math.random() * 65_534);
  const packet = encode({ type: "query", id, flags: 0x0100, questions: [question] });
  return new Promise((resolve) => {
    const socket = createSocket(isIPv6(resolver) ? "udp6" : "udp4");
    let isOver = false;
    const end = (result: LookupResult): void => {
      if (isOver) return;
      isOver = true;
      clearTimeout(timer);
      clearInterval(again);
      socket.close();
      resolve(result);
    };
    const timer = setTimeout(
      () => end({ is: "silence", why: `no response within ${timeoutMs} ms` }),
      timeoutMs,
    );
    socket.on("error", (error) => end({ is: "silence", why: error.message }));
    socket.on("message", (bytes) => {
      const result = parseResponse(bytes, id, decode);
      if (result !== undefined) end(result);
    });
    const send = (): void =>
      socket.send(packet, port, resolver, (error) => {
        if (error !== null) end({ is: "silence", why: error.message });
      });
    const again = setInterval(send, RETRANSMIT_MS);
    send();
  });
}

/** Resolves through libc, like ordinary programs (getent(1)). */
export async function queryLibc(name: string, timeoutMs: number): Promise<LookupResult> {
  const { code, stdout } = await runProgram(["getent", "ahostsv4", name], timeoutMs);
  if (code === TIMED_OUT) return { is: "silence", why: `no response within ${timeoutMs} ms` };
  return { is: "answer", code: "not found", addresses: [...new Set(stdout.match(/^[0-9.]+/gm))] };
}

/** Returns undefined for a reply to another query, or data that is not DNS. */
function parseResponse(
  bytes: Uint8Array,
  id: number,
  decode: (bytes: Buffer) => DecodedPacket,
): LookupResult | undefined {
  try {
    const { id: responseId, type, answers = [], ...rest } = decode(Buffer.from(bytes));
    if (responseId !== id || type !== "response") return undefined;
    const code = "rcode" in rest && typeof rest.rcode === "string" ? rest.rcode : "NOERROR";
    const addresses = answers.flatMap((one) => (one.type === "A" ? [one.data] : []));
    return { is: "answer", code, addresses };
  } catch {
    return undefined; // not DNS, so not our response
  }
}
