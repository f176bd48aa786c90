// A program that can be signalled and restarted, with its children.
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { openSync, readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import type { Files } from "./files.ts";

export class Daemon {
  readonly #command: readonly string[];
  readonly #files: Files;
  readonly #logPath: string;
  readonly #log: number;
  #child: ChildProcess | undefined;
  #onLine: ((line: string | undefined) => void) | undefined;

  constructor(command: readonly string[], files: Files, logPath: string) {
    this.#command = command;
    this.#files = files;
    this.#logPath = logPath;
    this.#log = openSync(logPath, "a");
    this.start();
  }

  get isRunning(): boolean {
    return this.#child?.exitCode === null && this.#child.signalCode === null;
  }

  get logTail(): string {
    return `${this.#logPath}:\n${readFileSync(this.#logPath, "utf8").slice(-1_500)}`;
  }

  start(): void {
    const [file = "", ...args] = this.#command;
    const { directory: cwd, env } = this.#files;
    this.#child = spawn(file, args, { cwd, env, stdio: ["pipe", "pipe", this.#log] });
    this.#child.on("exit", () => this.#onLine?.(undefined));
    const input = this.#child.stdout;
    if (input !== null) createInterface({ input }).on("line", (line) => this.#onLine?.(line));
  }

  /** Each of PostgreSQL's children has its own process group, so they are found by their parent. */
  signal(signal: NodeJS.Signals): void {
    if (!this.isRunning) return;
    Bun.spawnSync(["pkill", "--signal", signal, "--parent", `${this.#child?.pid}`]);
    this.#child?.kill(signal);
  }

  async stop(signal: NodeJS.Signals): Promise<void> {
    if (this.#child === undefined || !this.isRunning) return;
    this.#child.kill(signal);
    await once(this.#child, "exit");
  }

  /** Writes one line of JSON, and reads one. */
  async request<T>(message: object): Promise<T> {
    const line =
      this.isRunning &&
      (await new Promise<string | undefined>((resolve) => {
        this.#onLine = resolve;
        this.#child?.stdin?.write(`${JSON.stringify(message)}\n`);
      }));
    if (!line) throw new Error(`a client exited. See ${this.logTail}`);
    return JSON.parse(line);
  }
}
