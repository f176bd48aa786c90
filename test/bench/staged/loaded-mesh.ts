// A config server and ten real agents under load, on which the real CLI applies one change at a time.
import assert from "node:assert/strict";
import { chmodSync, mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import { run } from "#cli/demo/lab/shell.ts";
import { type Programs, RealHost } from "#test/bench/control/real-host.ts";
import { Server } from "#test/bench/control/server.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import type { Change } from "./changes.ts";
import { ADDED, BASELINE } from "./documents.ts";
import { APPS, HARM_LOG } from "./topology.ts";

export interface Trial extends Change {
  readonly outcome: "promoted" | "refused" | "rolled_back";
  readonly tookMs: number;
  /** The requests that the apps saw harmed, and the time between the starts of the first and last. */
  readonly harmed: number;
  readonly harmMs: number;
  /** Their distinct outcomes: a status, `failed` or `slow`. */
  readonly symptoms: readonly string[];
  readonly output: string;
}

const OUTCOMES = new Map<number, Trial["outcome"]>([
  [0, "promoted"],
  [1, "refused"],
  [3, "rolled_back"],
  [4, "promoted"],
]);
/** The mesh counts as healthy after this time without a harmed request. */
const HEALTHY_MS = 1_000;
const COMMAND_MAX_MS = 180_000;

export class LoadedMesh {
  readonly #programs: Programs;
  readonly #stateDir: string;
  readonly #server: Server;
  readonly #harmLog: string;

  constructor(programs: Programs) {
    this.#programs = programs;
    this.#stateDir = mkdtempSync(`${programs.directory}/server-`);
    this.#server = new Server([programs.meshctl], this.#stateDir);
    this.#harmLog = `${programs.directory}/${HARM_LOG}`;
  }

  /** Each calling host sends `rate` requests a second. */
  async start(rate: number): Promise<void> {
    writeFileSync(this.#harmLog, "");
    chmodSync(this.#harmLog, 0o666);
    const server = await this.#server.start();
    const pin = readFileSync(`${this.#stateDir}/ca-sha256`, "utf8").trim();
    await this.#meshctl(
      `auth login ${server.url} --ca-sha256 ${pin} --token-file ${this.#stateDir}/operator-token`,
    );
    await server.operate("POST", "/v1/apply", { documents: BASELINE });
    const hosts: RealHost[] = [];
    for (const { name, account, hosts: count } of APPS)
      for (let i = 0; i < count; i++) {
        const host = new RealHost(`${name}-${i}`, this.#programs, 1_000 / rate);
        const request = {
          host: host.name,
          serviceAccounts: [`default/${account}`],
          labels: { role: name },
        };
        const { token } = await server.operate<{ token: string }>("POST", "/v1/tokens", request);
        await host.start(token, ["--access-log", "off"]);
        hosts.push(host);
      }
    for (const host of hosts) host.call();
    await setTimeout(10_000);
    await this.#untilHealthy();
  }

  /** Applies the change in stages, and then restores the baseline. Rejects if the change is invalid. */
  async try(change: Change): Promise<Trial> {
    const { document, isConfirmed } = change;
    await this.#server.operate("POST", "/v1/apply?dryRun=1", { documents: [document] });
    writeFileSync(this.#harmLog, "");
    const startMs = Date.now();
    const { code, stdout, stderr } = await this.#meshctl(
      `apply --staged -f -${isConfirmed ? " --yes" : ""}`,
      document,
    );
    const [tookMs, outcome, output] = [Date.now() - startMs, OUTCOMES.get(code), stdout + stderr];
    assert(outcome !== undefined && (outcome !== "refused" || output.includes("--yes")), output);
    if (outcome === "promoted" && document.metadata.name === ADDED)
      assert.equal((await this.#meshctl("delete --yes -f -", document)).code, 0);
    else if (outcome === "promoted")
      await this.#server.operate("POST", "/v1/apply", { documents: BASELINE });
    await this.#untilHealthy();
    const harm = this.#readHarm().filter(({ atMs }) => atMs >= startMs);
    const times = harm.map(({ atMs }) => atMs);
    const symptoms = [...new Set(harm.map(({ symptom }) => symptom))];
    const harmMs = times.length === 0 ? 0 : Math.max(...times) - Math.min(...times);
    return { ...change, outcome, tookMs, harmed: times.length, harmMs, symptoms, output };
  }

  #readHarm(): { atMs: number; symptom: string }[] {
    const lines = readFileSync(this.#harmLog, "utf8").split("\n").slice(0, -1);
    return lines.map((line) => ({
      atMs: Number.parseInt(line, 10),
      symptom: line.split(" ")[3] ?? "",
    }));
  }

  async #untilHealthy(): Promise<void> {
    const isHealthy = async (): Promise<boolean> => {
      const before = this.#readHarm().length;
      await setTimeout(HEALTHY_MS);
      return this.#readHarm().length === before;
    };
    await eventually("the harm ends", isHealthy, COMMAND_MAX_MS);
  }

  #meshctl(args: string, input?: object) {
    const command = ["env", `IRONMESH_CONFIG=${this.#stateDir}/contexts`, this.#programs.meshctl];
    return run([...command, ...args.split(" ")], {
      input: JSON.stringify(input) ?? "",
      timeoutMs: COMMAND_MAX_MS,
    });
  }
}
