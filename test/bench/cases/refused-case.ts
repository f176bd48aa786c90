// Measures the cost of a refused packet. It compares the guard of a declared port, with the
// redirect flushed, with a closed port on a host without rules. The cost of reaching the receiver's
// kernel is measured with packets for another machine, and subtracted.
import { execFileSync } from "node:child_process";
import { chownSync, mkdirSync } from "node:fs";
import { hostRunner } from "#agent/os/process/exec.ts";
import { applyGuarded, removeGuarded } from "#agent/redirect/guard/apply.ts";
import { DIRECTORY, LOAD_CORE, runToEnd } from "#test/bench/hosts.ts";
import { median } from "#test/bench/measure.ts";
import { program } from "#test/bench/programs.ts";
import type { Row } from "#test/bench/table.ts";
import { AGENT_UID } from "#test/netns/support/lab.ts";
import { APP_PORT, BACKENDS, planned } from "#test/netns/support/redirect-plan.ts";

/** The subnet of each receiver, which has its own veth pair. */
const HOSTS = { none: "10.78.90", plain: "10.78.91", guarded: "10.78.92" } as const;
type Receiver = keyof typeof HOSTS;
const RECEIVERS = Object.keys(HOSTS) as Receiver[];
/** A MAC address that no interface has, so packets to it end at the other end's network card. */
const ELSEWHERE = "02:00:00:00:00:99";
const FROM = "10.78.93.1";

function connect(): void {
  const cables = RECEIVERS.map(
    (name) => `
    ip netns add im-bench-${name}
    ip link add ${name} netns im-bench-syns type veth peer name eth0 netns im-bench-${name}
    ip -n im-bench-syns addr add ${HOSTS[name]}.1/24 dev ${name}; ip -n im-bench-syns link set ${name} up
    ip -n im-bench-${name} addr add ${HOSTS[name]}.2/24 dev eth0; ip -n im-bench-${name} link set eth0 up
    ip -n im-bench-${name} link set lo up
    ip -n im-bench-${name} route add ${FROM}/32 dev eth0
    ip -n im-bench-${name} neigh add ${FROM} lladdr ${ELSEWHERE} dev eth0`,
  );
  const sh = `ip netns add im-bench-syns; ip -n im-bench-syns link set lo up; ip -n im-bench-syns addr add ${FROM}/32 dev lo
    ${cables.join("\n")}
    ip -n im-bench-syns neigh replace ${HOSTS.none}.2 lladdr ${ELSEWHERE} dev none`;
  execFileSync("sh", ["-ec", sh]);
}

function nanosTo(receiver: Receiver, seconds: number): number {
  const command = program("syns", FROM, `${HOSTS[receiver]}.2`, `${APP_PORT}`, `${seconds}`);
  return Number(/ns ([\d.]+)/.exec(runToEnd("syns", command, { core: LOAD_CORE }))?.[1]);
}

const runner = hostRunner(["ip", "netns", "exec", "im-bench-guarded"]);
const place = { path: `${DIRECTORY}/guard/guard`, uid: AGENT_UID };

/**
 * Applies the rules for a declared port, then flushes the redirect chains, so that only the guard
 * remains.
 */
async function guardHost(name: (typeof BACKENDS)[number]["name"]): Promise<void> {
  const backend = BACKENDS.find((one) => one.name === name) ?? BACKENDS[0];
  const applied = await applyGuarded(planned(backend), undefined, place, runner);
  if (!applied.ok) throw new Error(applied.error);
  const emptied =
    backend.backend === "nft"
      ? ["outbound", "owner", "inbound"].map((chain) => `nft flush chain inet ironmesh ${chain}`)
      : [`iptables-${backend.variant} -t nat -F`];
  for (const command of emptied) await runner.run(command.split(" "));
}

export async function refusedCase(rounds: number): Promise<Row[]> {
  connect();
  mkdirSync(`${DIRECTORY}/guard`);
  chownSync(`${DIRECTORY}/guard`, AGENT_UID, AGENT_UID);
  const rows: Row[] = [];
  for (const { name } of BACKENDS) {
    await guardHost(name);
    const turns = Array.from({ length: rounds }, () => {
      const [none = 0, plain = 0, guarded = 0] = RECEIVERS.map((host) => nanosTo(host, 0.2));
      return { plain: (plain - none) / 1_000, guarded: (guarded - none) / 1_000 };
    });
    const ours = median(turns.map(({ guarded }) => guarded));
    const peer = median(turns.map(({ plain }) => plain));
    rows.push({
      name: `refused packet, ${name}`,
      measure: "CPU us",
      ours,
      peer,
      peerName: "closed port",
      ratio: ours / peer,
      must: 1.5,
    });
    await removeGuarded(place, runner);
  }
  return rows;
}
