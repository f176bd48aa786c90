// Finds the firewall rule that drops the self-test's packets.
//
// While any rule can set `nftrace`, the kernel prepares a trace in every nftables chain of the
// machine, for every packet. That rule therefore has a table of its own, which exists only briefly.
import type { Feed, Runner } from "#agent/os/process/exec.ts";
import { SELF_TEST_PRIORITY } from "#agent/os/sys/marks.ts";
import { priority } from "#agent/redirect/guard/rules/chain.ts";

const TRACE_SECONDS = 1;
/** On a busy host, nft may need longer than one trace to start. */
const TRACES_MAX = 5;
/** The exit code of timeout(1) if the command was still running. */
const TIMED_OUT = 124;
/** A change of a table starts the self-test again, so the table outlasts several traces. */
const TABLE_SECONDS = 30;
const TEXT_MAX = 200;
const TRACE_CHAIN = `chain trace_out { type filter hook output priority -400; ${priority(SELF_TEST_PRIORITY.traced)} meta nftrace set 1; }`;

export class BlockingRuleFinder {
  readonly #runner: Runner;
  #owner: Feed | undefined;

  constructor(runner: Runner) {
    this.#runner = runner;
  }

  /**
   * Describes the rule as nft prints it. The caller must keep sending traced probes meanwhile.
   * Returns undefined if nftables drops none: it cannot trace legacy iptables.
   */
  async find(): Promise<string | undefined> {
    if (this.#owner?.isAlive !== true) {
      this.#owner = this.#runner.feed(["timeout", `${TABLE_SECONDS}`, "nft", "-i"]);
      this.#owner.write(
        `table inet ironmesh_trace_${process.pid} { flags owner; ${TRACE_CHAIN}; }`,
      );
    }
    const stdout = await this.#trace();
    const [, table, chain, rule = "policy drop"] =
      /^trace id \w+ (\w+ \S+) (\S+) (?:rule (.*) \(verdict drop\)|policy drop)/m.exec(stdout) ??
      [];
    const text = rule.replace(/counter packets \d+ bytes \d+ /, "").slice(0, TEXT_MAX);
    return table && `chain ${chain} of table ${table} has \`${text}\``;
  }

  /** A trace without any packet says nothing about the rules, so it is repeated. */
  async #trace(): Promise<string> {
    const command = ["timeout", `${TRACE_SECONDS}`, "nft", "monitor", "trace"];
    for (let traces = 1; ; traces++) {
      const { code, stdout } = await this.#runner.run(command);
      if (stdout.includes("trace id") || code !== TIMED_OUT || traces === TRACES_MAX) return stdout;
    }
  }
}
