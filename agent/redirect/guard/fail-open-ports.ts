// Fail-open ports, which stay reachable while no agent runs (`whileAgentIsDown: OPEN`). Their
// redirect and guard are in one table, owned by a child process of the agent. The child reads from
// our pipe, so it exits whenever the agent does, and the kernel removes the table immediately.

import { isIpv6Text } from "#agent/base/net/ip-text.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import type { Feed, Runner } from "#agent/os/process/exec.ts";
import { nftChains } from "#agent/redirect/backends/nft.ts";
import { readTable } from "#agent/redirect/backends/nft-kernel.ts";
import { OPENS } from "#agent/redirect/guard/rules/chain.ts";
import { FIREWALL_PROBES } from "#agent/redirect/guard/rules/firewall-probes.ts";
import { GUARD_PRIORITY } from "#agent/redirect/guard/rules/host-firewall.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";

const TIMEOUT_MS = 3_000;
const POLL_MS = 10;

/** The table's content on one line, for `nft -i`. */
function openText(plan: RedirectPlan): string {
  const ports = `{ ${plan.guard.openPorts.join(", ")} }`;
  const refuse = "counter name refused reject with tcp reset";
  const conflicts = conflictMatches(plan);
  // Before the guard, which restores a redirected packet's original destination.
  const hook = (name: "input" | "output"): string =>
    `type filter hook ${name} priority ${GUARD_PRIORITY[name] - 1}; policy accept;`;
  const chains = [
    ...nftChains({ families: plan.families, chains: plan.open }),
    {
      name: "refuse_out",
      type: hook("output"),
      lines: [
        `meta skuid ${plan.guard.agentUid} return`,
        ...conflicts.map((text) => `${text} return`),
        `${OPENS} tcp dport ${ports} fib daddr type local ${refuse}`,
      ],
    },
    {
      name: "refuse_in",
      type: hook("input"),
      lines: [
        FIREWALL_PROBES.skip,
        ...conflicts.flatMap((text) => [
          `${text} socket wildcard 0 return`,
          `${OPENS} ${text} ${refuse}`,
        ]),
        `${OPENS} iifname != "lo" tcp dport ${ports} ${refuse}`,
      ],
    },
  ].map(({ name, type, lines }) => `chain ${name} { ${type} ${lines.join("; ")}; }`);
  return `{ flags owner; counter refused { }; ${chains.join("; ")}; }`;
}

const conflictMatches = ({ guard }: RedirectPlan): string[] =>
  guard.portConflicts
    .filter(([, port, protocol = "tcp"]) => protocol === "tcp" && guard.openPorts.includes(port))
    .map(
      ([address, port]) =>
        `${isIpv6Text(address) ? "ip6" : "ip"} daddr ${address} tcp dport ${port}`,
    );

export class OpenPorts {
  readonly #runner: Runner;
  /**
   * Alternates the table name, because a new table is created before the old one is removed. A
   * successor has its own table alongside ours.
   */
  #made = 0;
  #feed: Feed | undefined;
  #text = "";

  constructor(runner: Runner) {
    this.#runner = runner;
  }

  /** The table's name, or undefined if there are no such ports. */
  get table(): string | undefined {
    return this.#feed === undefined ? undefined : `ironmesh_open_${process.pid}_${this.#made % 2}`;
  }

  /** Applies the plan's fail-open ports. Returns true if anything changed. */
  async apply(plan: RedirectPlan): Promise<Result<boolean, string>> {
    const text = plan.open.length === 0 ? "" : openText(plan);
    if (text === this.#text && (text === "" || this.#feed?.isAlive === true)) return ok(false);
    const old = this.#feed;
    this.#text = text;
    this.#feed = undefined;
    const made = text === "" ? ok(true) : await this.#make(text);
    await old?.end();
    return made;
  }

  async #make(text: string): Promise<Result<boolean, string>> {
    this.#made++;
    const feed = this.#runner.feed(["nft", "-i"]);
    this.#feed = feed;
    feed.write(`table inet ${this.table} ${text}`);
    const startMs = performance.now();
    while (feed.isAlive && performance.now() - startMs < TIMEOUT_MS) {
      const view = await readTable(this.#runner, `inet ${this.table}`);
      if (!view.ok) return err(view.error.message);
      if (view.value !== undefined) return ok(true);
      await new Promise((resolve) => setTimeout(resolve, POLL_MS));
    }
    await this.close();
    return err(
      `cannot redirect the ports that are OPEN while the agent is down: ${feed.lastError || "nft did not respond"}`,
    );
  }

  async close(): Promise<void> {
    const ended = this.#feed?.end();
    this.#feed = undefined;
    this.#text = "";
    await ended;
  }
}
