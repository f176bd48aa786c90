// A server with its stand-ins and one real agent, and the measurement of one command or request.
// Commands run on the real agent's host, with an admin's login.
import { once } from "node:events";
import { existsSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { setImmediate, setTimeout } from "node:timers/promises";
import { Worker } from "node:worker_threads";
import { generateIdentity, identityToRecipient } from "age-encryption";
import { stringify } from "yaml";
import type { ApplyResponse } from "#agent/api/operator/operator-api.ts";
import { writeContext } from "#cli/client/contexts.ts";
import { cpuMicros } from "#test/bench/cpu.ts";
import { hostName } from "./documents.ts";
import { type Contender, Fleet } from "./fleet.ts";
import { serviceOf } from "./host-reports.ts";
import { addressOfHost } from "./network.ts";
import { inBatches, type PreparedMesh } from "./prepared-mesh.ts";
import type { Probe } from "./probes.ts";
import { publicPrograms, RealHost } from "./real-host.ts";
import { REAL_HOST, type ShapedMesh } from "./shapes.ts";

/** CPU milliseconds. */
export interface ProbeCost {
  readonly cli: number;
  readonly server: number;
  readonly agent: number;
  /** The longest wait of `/healthz`, in the CPU time of the server's main thread. */
  readonly wait: number;
  /** The exit code or status, and the message, of a command or request that failed. */
  readonly failure?: string | undefined;
  /** The server's time limit ended the prediction, so the complete work costs more. */
  readonly isCut?: boolean;
}
type Outcome = Pick<ProbeCost, "cli" | "failure" | "isCut">;

/** Half of the default window of `meshctl stat`. */
const REPORT_GAP_MS = 30_000;
const REPORT_SPACING_MS = 5;
/** The daemons are quiet when they use less than a tenth of a core for this long. */
const QUIET_MS = 150;
const QUIET_WAITS_MAX = 100;
/** Longer than a server delays a push. */
const PUSH_DELAY_MS = 500;
const PROBE_MAX_MS = 600_000;
/** `diff`, `status` and `check` exit with 1 for a finding. */
const FAILED = /^(?:error|bug):.*/m;

export class LiveMesh {
  readonly #plan: ShapedMesh;
  readonly #fleet: Fleet;
  readonly #host: RealHost;
  readonly #meshctl: readonly string[];
  readonly #directory: string;
  readonly #watch: Worker;
  readonly #variables: Record<string, string> = {};
  readonly #headers = { cookie: "", reader: "" };
  /** Bodies of requests. */
  readonly #batches: readonly string[];
  #revision = 0;
  #storedRevision = 0;
  #reportedAtMs = Number.NEGATIVE_INFINITY;

  private constructor(
    plan: ShapedMesh,
    fleet: Fleet,
    host: RealHost,
    meshctl: readonly string[],
    directory: string,
  ) {
    this.#plan = plan;
    this.#fleet = fleet;
    this.#host = host;
    this.#meshctl = meshctl;
    this.#directory = directory;
    this.#batches = inBatches(plan.documents).map((documents) => JSON.stringify({ documents }));
    const { pid, url } = fleet.server;
    const workerData = { pid, url, localAddress: addressOfHost(plan.sizes.agents) };
    this.#watch = new Worker(new URL("./health-watch.ts", import.meta.url), { workerData });
  }

  static async start(
    contender: Contender,
    plan: ShapedMesh,
    prepared: PreparedMesh,
  ): Promise<LiveMesh> {
    const programs = await publicPrograms(contender);
    const fleet = await Fleet.start(contender, prepared);
    const host = new RealHost(REAL_HOST, programs, 1_000);
    const { token } = await fleet.server.operate<{ token: string }>("POST", "/v1/tokens", {
      host: REAL_HOST,
      serviceAccounts: [plan.accountOf(0)],
    });
    await host.start(token);
    const mesh = new LiveMesh(plan, fleet, host, contender.meshctl, programs.directory);
    await mesh.#logIn();
    await mesh.#setVariables();
    // A server's first change compiles all services.
    await mesh.change(1);
    await mesh.change(0);
    return mesh;
  }

  async stop(): Promise<void> {
    await this.#watch.terminate();
    this.#host.stop();
    await this.#fleet.stop();
  }

  /** With `isCold`, a change precedes the probe. */
  async measure(probe: Probe, isCold: boolean): Promise<ProbeCost> {
    const isOfSet = probe.body === "set" || probe.line.includes("$SET");
    if (probe.line.includes("$SET")) await this.#writeSet();
    if (isCold) await this.change(++this.#revision);
    if (isOfSet && this.#storedRevision !== 0) await this.change(0);
    writeFileSync(this.#expand("$CHANGED"), stringify(this.#plan.policy(++this.#revision)));
    rmSync(this.#expand("$BACKUP"), { force: true });
    if (performance.now() - this.#reportedAtMs > REPORT_GAP_MS) {
      // Real agents do not all report at once.
      for (const standIn of this.#fleet.standIns)
        await setTimeout(REPORT_SPACING_MS, standIn.report());
      this.#reportedAtMs = performance.now();
    }
    await this.#untilQuiet();
    await this.#longestWait();
    const before = this.#usage;
    const outcomes: Outcome[] = [];
    for (let batch = 0; batch < (isOfSet ? this.#batches.length : 1); batch++)
      outcomes.push(
        await (/^[A-Z]/.test(probe.line) ? this.#request(probe, batch) : this.#run(probe, batch)),
      );
    const failure = outcomes.find((one) => one.failure !== undefined)?.failure;
    if (probe.isChange && failure === undefined) await this.#untilDelivered(this.#revision);
    await this.#untilQuiet();
    this.#fleet.requireSessions();
    const { server, agent } = this.#usage;
    return {
      cli: outcomes.reduce((sum, { cli }) => sum + cli, 0),
      server: server - before.server,
      agent: agent - before.agent,
      wait: await this.#longestWait(),
      failure,
      isCut: outcomes.some(({ isCut }) => isCut),
    };
  }

  /** Stores a revision of the subject's policy, without the checks. */
  async change(revision: number): Promise<void> {
    const documents = [this.#plan.policy(revision)];
    const { version } = await this.#fleet.server.operate<ApplyResponse>("POST", "/v1/apply?now=1", {
      documents,
    });
    this.#variables["VERSION"] = `${version}`;
    await this.#untilDelivered(revision);
  }

  /** Waits by the daemons' CPU use, because a request for their status would add to it. */
  async #untilDelivered(revision: number): Promise<void> {
    this.#storedRevision = revision;
    await setTimeout(PUSH_DELAY_MS);
    await this.#untilQuiet();
  }

  async #untilQuiet(): Promise<void> {
    // A thread that waits for a core of a busy machine is not quiet.
    const queuedMs = (pid: number) =>
      Number(readFileSync(`/proc/${pid}/schedstat`, "latin1").split(" ")[1]) / 1e6;
    const total = () =>
      this.#usage.server +
      this.#usage.agent +
      queuedMs(this.#fleet.server.pid) +
      queuedMs(this.#host.pid);
    for (let i = 0; i < QUIET_WAITS_MAX; i++) {
      const before = total();
      await setTimeout(QUIET_MS);
      if (total() - before < QUIET_MS / 10) return;
    }
  }

  get #usage() {
    return { server: this.#fleet.server.usage.cpuMs, agent: cpuMicros([this.#host.pid]) / 1_000 };
  }

  async #longestWait(): Promise<number> {
    this.#watch.postMessage("");
    return (await once(this.#watch, "message"))[0];
  }

  #expand(text: string, batch = 0): string {
    const variables = { ...this.#variables, SET: `${this.#directory}/set-${batch}.yaml` } as Record<
      string,
      string
    >;
    return text.replace(/\$([A-Z_]+)/g, (_, name: string) => variables[name] ?? "");
  }

  async #run({ line }: Probe, batch: number): Promise<Outcome> {
    const { machine } = line.includes("$SERVER_STATE") ? this.#fleet.server : this.#host;
    const words = [
      ...["ip", "netns", "exec", machine.namespace],
      ...this.#meshctl,
      ...this.#expand(line, batch).split(" "),
    ];
    const errors = `${this.#directory}/stderr`;
    writeFileSync(errors, "");
    const child = Bun.spawn(words, {
      env: {
        PATH: process.env["PATH"],
        IRONMESH_CONFIG: `${this.#directory}/contexts.json`,
        IRONMESH_ADMIN_SOCKET: this.#expand("$SOCKET"),
      },
      stdio: ["ignore", "ignore", Bun.file(errors)],
      timeout: PROBE_MAX_MS,
    });
    const code = await child.exited;
    const text = await Bun.file(errors).text();
    const message = FAILED.exec(text)?.[0] ?? (code > 1 ? text : undefined);
    return {
      cli: Number(child.resourceUsage()?.cpuTime.total) / 1_000,
      failure: message === undefined ? undefined : `exit code ${code}: ${message}`,
      isCut: text.includes("the time limit ended the replay"),
    };
  }

  async #request({ line, body, isByReader }: Probe, batch: number): Promise<Outcome> {
    const [method = "", path = ""] = this.#expand(line).split(" ");
    const text = body === "set" ? this.#batches[batch] : body && this.#expand(JSON.stringify(body));
    const response = await this.#fetch(method, path, text, isByReader);
    const content = await response.text();
    return { cli: 0, failure: response.ok ? undefined : `status ${response.status}: ${content}` };
  }

  #fetch(method: string, path: string, body?: string, isByReader = false): Promise<Response> {
    const { url, token } = this.#fleet.server;
    const { cookie, reader } = this.#headers;
    const authorization = `Bearer ${isByReader ? reader : token}`;
    return fetch(url + path, {
      method,
      body: body ?? null,
      headers: { authorization, cookie, origin: url, "content-type": "application/json" },
      tls: { rejectUnauthorized: false },
      signal: AbortSignal.timeout(PROBE_MAX_MS),
    });
  }

  async #logIn(): Promise<void> {
    const { server } = this.#fleet;
    const { token, url, trustBundle } = server;
    writeContext(`${this.#directory}/contexts.json`, "bench", {
      server: url,
      caPem: trustBundle.join(""),
      token,
    });
    const login = await this.#fetch("POST", "/dashboard/login", JSON.stringify({ token }));
    this.#headers.cookie = login.headers.get("set-cookie")?.split(";")[0] ?? "";
    const reader = { name: "reader", roles: ["read"] };
    this.#headers.reader = (
      await server.operate<{ token: string }>("POST", "/v1/operators", reader)
    ).token;
  }

  async #setVariables(): Promise<void> {
    const { subject, client } = this.#plan;
    Object.assign(this.#variables, {
      NAME: subject.name,
      NAMESPACE: subject.namespace,
      SERVICE: serviceOf(subject),
      CLIENT: `${client.namespace}/${client.name}`,
      HOST: hostName(0),
      // The log of a large mesh has dropped its first records.
      RECORD: `${this.#plan.documents.length}`,
      STATE: this.#host.stateDir,
      SOCKET: `${this.#host.stateDir}/admin.sock`,
      SERVER_STATE: this.#fleet.server.stateDir,
      CHANGED: `${this.#directory}/changed.yaml`,
      BACKUP: `${this.#directory}/backup`,
      RECIPIENT: await identityToRecipient(await generateIdentity()),
    });
  }

  /** Yields to the stand-ins, which lose their sessions unless they respond to pings. */
  async #writeSet(): Promise<void> {
    for (const [batch, some] of inBatches(this.#plan.documents).entries()) {
      if (existsSync(this.#expand("$SET", batch))) return;
      const texts: string[] = [];
      for (const one of some) texts.push(await setImmediate(stringify(one)));
      writeFileSync(this.#expand("$SET", batch), texts.join("---\n"));
    }
  }
}
