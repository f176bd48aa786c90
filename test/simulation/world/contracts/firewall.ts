// The firewall's contract: where each SYN and datagram arrives under one plan. firewall.test.ts checks
// the stand-in, and test/netns/firewall-contract.test.ts checks Linux.
import { expect } from "bun:test";
import type { PendingConnect, SynVerdict } from "#agent/contracts/mesh/pending-connect.ts";
import { readAddress, readPort, writeSockaddr } from "#agent/os/loop/address.ts";
import type { Arena } from "#agent/os/sys/ffi.ts";
import * as C from "#agent/os/sys/libc.ts";
import { APP_MARK } from "#agent/os/sys/marks.ts";
import { AGENT_UID, HOST, PEER } from "#test/netns/support/lab.ts";
import { BACKENDS, planned, VIP4 } from "#test/netns/support/redirect-plan.ts";

/** `PROTOCOL USER[@SOURCE] DESTINATION [QUEUE'S VERDICT]`, its result, and another for `--mode all`. */
const PACKETS: readonly (readonly [packet: string, result: string, inModeAll?: string])[] = [
  ["tcp web vip:80", "queued by web, agent@lo:14481 from lo"],
  ["tcp other vip:81", "queued by other, agent@lo:15001 from lo"],
  ["tcp web peer:80", "queued by web, agent@lo:14481 from host"],
  ["tcp other host:80", "queued by other, agent@lo:15001 from host"],
  ["tcp web host:81", "other@host:81 from host"],
  ["tcp web peer:81", "remote@peer:81 from host", "queued by web, agent@lo:14481 from host"],
  ["tcp web peer:82", "ECONNREFUSED"],
  ["tcp other peer:81", "remote@peer:81 from host"],
  ["tcp other lo:14481", "agent@lo:15006 from lo"],
  ["tcp web peer:53", "agent@lo:15053 from host"],
  ["tcp web vip:80 refused", "queued by web, ECONNREFUSED"],
  ["tcp web peer:80 unreachable", "queued by web, EHOSTUNREACH"],
  ["tcp web vip:80 silent", "queued by web, lost"],
  ["tcp remote host:80", "queued, agent@host:15006 from peer"],
  ["tcp remote host:80 refused", "queued, ECONNREFUSED"],
  ["tcp remote host:81", "other@host:81 from peer"],
  ["tcp agent peer:80", "remote@peer:80 from host"],
  ["tcp agent@peer:90 host:80", "web@host:80 from peer"],
  ["udp web vip:80", "agent@lo:14481 from lo"],
  ["udp other peer:80", "agent@lo:15001 from host"],
  ["udp other host:80", "agent@lo:15001 from host"],
  ["udp web peer:81", "remote@peer:81 from host"],
  ["udp web peer:82", "ECONNREFUSED"],
  ["udp web peer:53", "agent@lo:15053 from host"],
  ["udp web host:53", "ECONNREFUSED"],
  ["udp agent peer:53", "remote@peer:53 from host"],
  ["udp agent peer:80", "remote@peer:80 from host"],
  ["udp remote host:80", "agent@any:15006 from peer"],
  ["udp remote host:81", "other@any:81 from peer"],
  // The app's reply stays on the host only if the agent has sent from that client's address and port.
  ["udp agent@peer:90 host:80", "web@any:80 from peer"],
  ["udp web@any:80 peer:90", "agent@peer:90 from host"],
  ["udp web@any:80 peer:81", "remote@peer:81 from host"],
];
const LISTENERS = `agent@lo:15001 agent@any:15006 agent@lo:15053 agent@lo:14481 web@any:80
  other@any:81 remote@peer:53 remote@peer:80 remote@peer:81`.split(/\s+/);
const ADDRESSES = { any: "0.0.0.0", lo: "127.0.0.1", host: HOST.ip, peer: PEER.ip, vip: VIP4 };
const UIDS = { agent: AGENT_UID, web: 1_001, other: 1_002, remote: 1_003 };
const nameOf = (names: object, value: unknown) =>
  Object.entries(names).find((entry) => entry[1] === value)?.[0] ?? value;

export const MODES = ["declared", "all"] as const;
type Mode = (typeof MODES)[number];

export function planOf(mode: Mode) {
  const owner = { is: "uid", uid: UIDS.web } as const;
  return planned(BACKENDS[2], {
    mode,
    workloads: [{ name: "web", outboundPort: 14_481, owner, appPorts: [80], udpPorts: [80] }],
    endpoints: (["tcp", "udp"] as const).map((protocol) => [PEER.ip, 80, protocol]),
    capturesVipDatagrams: true,
    resolvers: [PEER.ip],
    hasIpv6: false,
    ...(mode === "all" && { exclusions: { uids: [UIDS.other], cidrs: [], ports: [82] } }),
  });
}

/** Two machines, of which the host has the rules of `planOf(mode)`. */
interface Machines {
  readonly libc: C.Libc;
  readonly arena: Arena;
  /** Opens a non-blocking socket that belongs to `uid`. */
  socket(machine: "host" | "peer", uid: number, type: number): number;
  bindQueue(onSyn: (call: PendingConnect, decide: (verdict: SynVerdict) => void) => void): void;
  sleep(ms: number): Promise<void>;
}

export async function checkFirewall(mode: Mode, machines: Machines): Promise<void> {
  const send = openSockets(machines);
  let [queued, verdict] = ["", "up"];
  machines.bindQueue(({ isLocal, uid }, decide) => {
    queued = isLocal ? `queued by ${nameOf(UIDS, uid)}, ` : "queued, ";
    decide(verdict as SynVerdict);
  });
  const results: string[] = [];
  for (const [packet] of PACKETS) {
    const [protocol = "", sender = "", to = "", wanted = "up"] = packet.split(" ");
    [queued, verdict] = ["", wanted];
    const result = await send(protocol, sender, to);
    results.push(`${packet}: ${queued}${result}`);
  }
  expect(results).toEqual(PACKETS.map((row) => `${row[0]}: ${row.at(mode === "all" ? -1 : 1)}`));
}

/** Opens the listeners. Returns a function that sends one packet, and reports where it arrived. */
function openSockets({ libc, arena: { base, bytes, words }, socket, sleep }: Machines) {
  const [valueAt, lengthAt] = [base + 128, base + 132];
  const readName = () => nameOf(ADDRESSES, readAddress(bytes, 0));
  function writeEnd(end: string): number {
    const [name, port] = end.split(":") as [keyof typeof ADDRESSES, string];
    return writeSockaddr(bytes, 0, ADDRESSES[name], Number(port));
  }
  function open(type: number, name: string): number {
    const [user, at = "any:0"] = name.split("@") as [keyof typeof UIDS, string?];
    const fd = socket(user === "remote" ? "peer" : "host", UIDS[user], type);
    words[32] = APP_MARK; // also serves as "true"
    if (name.startsWith("agent@")) libc.setsockopt(fd, C.SOL_IP, C.IP_TRANSPARENT, valueAt, 4);
    if (name.startsWith("agent@peer")) libc.setsockopt(fd, C.SOL_SOCKET, C.SO_MARK, valueAt, 4);
    expect(libc.bind(fd, base, writeEnd(at))).toBe(0);
    return fd;
  }
  const tcp = new Map(LISTENERS.map((name) => [name, open(C.SOCK_STREAM, name)]));
  const udp = new Map([...LISTENERS, "agent@peer:90"].map((one) => [one, open(C.SOCK_DGRAM, one)]));
  for (const fd of tcp.values()) libc.listen(fd, 8);

  function resultOf(sender: number): string | undefined {
    words[33] = 16;
    for (const [name, fd] of udp)
      if (libc.recvfrom(fd, valueAt, 1, 0, base, lengthAt) > 0) return `${name} from ${readName()}`;
    for (const [name, listener] of tcp) {
      const fd = libc.accept4(listener, base, lengthAt, 0);
      if (fd < 0) continue;
      const from = readName();
      libc.getsockname(fd, base, lengthAt);
      return `${name.split("@")[0]}@${readName()}:${readPort(bytes, 0)} from ${from}`;
    }
    libc.getsockopt(sender, C.SOL_SOCKET, C.SO_ERROR, valueAt, lengthAt);
    return words[32] ? C.errnoName(words[32]) : undefined;
  }
  return async (protocol: string, sender: string, to: string): Promise<string> => {
    const bound = protocol === "udp" ? udp.get(sender) : undefined;
    const fd = bound ?? open(protocol === "udp" ? C.SOCK_DGRAM : C.SOCK_STREAM, sender);
    if (bound === undefined) libc.connect(fd, base, writeEnd(to));
    if (protocol === "udp") libc.sendto(fd, valueAt, 1, 0, base, writeEnd(to));
    let result: string | undefined;
    for (let i = 0; i < 200 && !result; i++) result = await sleep(10).then(() => resultOf(fd));
    if (bound === undefined) libc.close(fd);
    return result ?? "lost";
  };
}
