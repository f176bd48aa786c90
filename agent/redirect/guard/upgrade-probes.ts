// Probes the host's own firewall before an upgrade from 0.1.0, whose guard lacks the probes' rules.
// A table of its own has them meanwhile.

import { setTimeout } from "node:timers/promises";
import { GOSSIP_PORT } from "#agent/api/schema/constants.ts";
import type { ClientPath, FirewallProbe } from "#agent/contracts/hosts/firewall-probe.ts";
import { hostFirewall } from "#agent/os/host/firewall-probe.ts";
import { ARENA_BYTES } from "#agent/os/loop/loop.ts";
import { hostRunner } from "#agent/os/process/exec.ts";
import { mapArena } from "#agent/os/sys/ffi.ts";
import { openLibc } from "#agent/os/sys/libc.ts";
import {
  FIREWALL_PROBES,
  firewallProbeChains,
  IS_PROBE,
} from "#agent/redirect/guard/rules/firewall-probes.ts";
import { GUARD_PRIORITY } from "#agent/redirect/guard/rules/host-firewall.ts";

const TABLE = "inet ironmesh_probes";
/** Each probe's socket must have room for all that pass. */
const BATCH = 128;
const WAITS_MS = [20, 200, 500];

export async function probeBesideOldGuard(paths: readonly ClientPath[]): Promise<boolean[]> {
  const runner = hostRunner();
  const remove = `table ${TABLE}\ndelete table ${TABLE}\n`;
  const made = await runner.run(["nft", "-f", "-"], remove + tableText());
  if (made.code !== 0)
    throw new Error(`cannot probe the host's firewall; run as root: ${made.stderr.trim()}`);
  const firewall = hostFirewall({ arena: mapArena(ARENA_BYTES), libc: openLibc() }, GOSSIP_PORT);
  const verdicts: boolean[] = [];
  for (let at = 0; at < paths.length; at += BATCH)
    verdicts.push(...(await run(paths.slice(at, at + BATCH).map(firewall.probe))));
  await runner.run(["nft", "-f", "-"], remove);
  return verdicts;
}

async function run(probes: readonly FirewallProbe[]): Promise<boolean[]> {
  const waiting = () => probes.filter((probe) => !probe.hasPassed());
  for (const waitMs of WAITS_MS) {
    for (const probe of waiting()) probe.send();
    if (waiting().length > 0) await setTimeout(waitMs);
  }
  const verdicts = probes.map((probe) => probe.hasPassed());
  for (const probe of probes) probe.close();
  return verdicts;
}

function tableText(): string {
  const base = (name: string, hook: string, priority: number, rule: string) => ({
    name,
    hook: `type filter hook ${hook} priority ${priority};`,
    rules: [rule],
  });
  const chains = [
    ...firewallProbeChains((text) => text),
    base("after_output", "output", 98, FIREWALL_PROBES.afterOutput),
    // The old guard would reject a packet for a declared port.
    base("hide", "input", GUARD_PRIORITY.input - 2, `${IS_PROBE} @th,16,16 set ${GOSSIP_PORT}`),
    base("before_input", "input", GUARD_PRIORITY.input + 1, FIREWALL_PROBES.beforeInput),
    base("after_input", "input", 97, FIREWALL_PROBES.afterInput),
  ].map(({ name, hook, rules }) => `chain ${name} { ${hook}\n${rules.join("\n")}\n}`);
  return `table ${TABLE} {\n${chains.join("\n")}\n}\n`;
}
