// A host with a real agent and an app, in a network namespace of its own.
import { type ChildProcessByStdio, spawn } from "node:child_process";
import { once } from "node:events";
import { chownSync, mkdirSync, openSync, readdirSync, readFileSync } from "node:fs";
import { getPriority } from "node:os";
import type { Readable, Writable } from "node:stream";
import { setTimeout } from "node:timers/promises";
import { ADMIN_PATHS, type AgentStatus } from "#agent/api/session/admin.ts";
import { run, runOrThrow } from "#cli/demo/lab/shell.ts";
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import { PublicDir } from "#test/support/base/public-dir.ts";
import { enter, eventually } from "#test/support/hosts/hosts.ts";
import type { Calls } from "./calling-app.ts";
import { addMachine } from "./network.ts";

/** Files that every user may run, and a directory that every user may enter. */
export interface Programs {
  readonly meshctl: string;
  readonly runtime: string;
  readonly app: string;
  readonly directory: string;
}

/** The directory is removed when this process exits. */
export async function publicPrograms({
  meshctl: [executable = "", script],
}: {
  readonly meshctl: readonly string[];
}): Promise<Programs> {
  if (script !== undefined) throw new Error("real agents need an executable: run `npm run build`");
  const place = new PublicDir("ironmesh-bench-hosts");
  process.on("exit", () => place.remove());
  return {
    directory: place.directory,
    runtime: place.runtime,
    meshctl: place.copy(executable, "meshctl"),
    app: await place.program(new URL("./calling-app.ts", import.meta.url).pathname),
  };
}

const AGENT = {
  uid: UID.agent,
  capabilities: ["net_admin", "net_raw", "net_bind_service", "ipc_lock"],
};
const JOIN_RETRIES_MAX = 3;
const READY_MAX_MS = 300_000;
/** Read before the benchmark raises its own priority, which children would inherit. */
const USUAL_NICE = getPriority();
const withNice = (change: number) => ["nice", "-n", `${USUAL_NICE + change - getPriority()}`];

export class RealHost {
  readonly name: string;
  failedJoins = 0;
  /** Of the first agent process. */
  pid = 0;
  readonly stateDir: string;
  readonly machine = addMachine();
  readonly #namespace = this.machine.namespace;
  readonly #programs: Programs;
  readonly #app: ChildProcessByStdio<Writable, Readable, null>;

  /** `gapMs` is the pause between two rounds of its app's calls. */
  constructor(name: string, programs: Programs, gapMs: number) {
    this.name = name;
    this.#programs = programs;
    this.stateDir = `${programs.directory}/${name}`;
    mkdirSync(this.stateDir, { mode: 0o700 });
    chownSync(this.stateDir, UID.agent, UID.agent);
    const [file = "", ...words] = [...withNice(0), ...enter(this.#namespace, { uid: UID.backend })];
    const app = [programs.runtime, programs.app, name, `${BACKEND.http}`, `${gapMs}`];
    const env = { PATH: process.env["PATH"] };
    this.#app = spawn(file, [...words, ...app], {
      cwd: "/",
      env,
      stdio: ["pipe", "pipe", "inherit"],
    });
  }

  /** Joins, and starts the agent. Resolves when the agent reports that it is ready. */
  async start(token: string, options: readonly string[] = []): Promise<void> {
    // A start needs a second of CPU. With the CPU share of one of 60 agents, that would take a
    // minute.
    const meshctl = [...withNice(-10), ...enter(this.#namespace, AGENT), this.#programs.meshctl];
    const state = ["--state-dir", this.stateDir];
    const join = [...meshctl, "join", "-", "--no-check", "--name", this.name, ...state];
    const how = { input: token, timeoutMs: 120_000 };
    // The first-boot unit also retries.
    while (this.failedJoins < JOIN_RETRIES_MAX && (await run(join, how)).code !== 0)
      this.failedJoins++;
    if (this.failedJoins === JOIN_RETRIES_MAX) await runOrThrow(join, how);
    const log = openSync(`${this.stateDir}.log`, "a");
    const [file = "", ...words] = [...meshctl, "agent", ...state, "--workers", "1"];
    const more = ["--admin-socket", `${this.stateDir}/admin.sock`, "--access-log", "errors"];
    const { pid } = spawn(file, [...words, ...more, ...options], {
      cwd: "/",
      stdio: ["ignore", log, log],
    });
    this.pid = pid ?? 0;
    const isReady = async () => (await this.#ask(ADMIN_PATHS.ready))?.ok || setTimeout(200, false);
    await eventually(`${this.name} is ready`, isReady, READY_MAX_MS);
    await run(["renice", `${USUAL_NICE}`, "-p", ...readdirSync(`/proc/${pid}/task`)]);
  }

  /** A probe must find the first app ready before any call can succeed. */
  async untilWebAnswers(): Promise<void> {
    const curl = [
      ...enter(this.#namespace, { uid: UID.backend }),
      "curl",
      "-sfm5",
      "web.default.mesh",
    ];
    await eventually(
      "web answers",
      async () => (await run(curl)).code === 0 || setTimeout(500, false),
      READY_MAX_MS,
    );
  }

  /** Kills the agent and the app. */
  stop(): void {
    this.#app.kill("SIGKILL");
    process.kill(this.pid, "SIGKILL");
  }

  /** Replaces the agent's process in place. */
  async upgrade(): Promise<void> {
    const admin = ["--admin", `${this.stateDir}/admin.sock`];
    await runOrThrow([this.#programs.meshctl, "upgrade", ...admin], { timeoutMs: READY_MAX_MS });
  }

  /** The sum of a metric's series. */
  async metric(name: string): Promise<number> {
    const text = (await (await this.#ask(ADMIN_PATHS.metrics))?.text()) ?? "";
    const lines = text.split("\n").filter((line) => line.startsWith(name));
    return lines.reduce((sum, line) => sum + Number(line.split(" ").at(-1)), 0);
  }

  call(): void {
    this.#app.stdin.write("\n");
  }

  async endCalls<T = Calls>(): Promise<T> {
    this.#app.stdin.end();
    let text = "";
    while (!text.endsWith("\n")) text += (await once(this.#app.stdout, "data"))[0];
    return JSON.parse(text);
  }

  async status(): Promise<AgentStatus | undefined> {
    return (await this.#ask(ADMIN_PATHS.status))?.json() as Promise<AgentStatus> | undefined;
  }

  /** The agent's warnings, errors and failed requests. */
  get troubles(): string[] {
    const lines = readFileSync(`${this.stateDir}.log`, "utf8").split("\n");
    return lines.filter((line) => line !== "" && !/\binfo\b/i.test(line.slice(0, 80)));
  }

  /**
   * Whether the agent logged a plaintext connection. That is a fault, because all clients have
   * agents.
   */
  get sawPlaintext(): boolean {
    return readFileSync(`${this.stateDir}.log`, "utf8").includes("reset plaintext connections");
  }

  /** Undefined: the agent does not listen yet. */
  #ask(path: string): Promise<Response | undefined> {
    return fetch(`http://agent${path}`, { unix: `${this.stateDir}/admin.sock` }).catch(
      () => undefined,
    );
  }
}
