// A config server and the control side of real agents, in this process, for tests of root rotation.
// The server's monotonic clock and its polls of a rotation run faster than real time.

import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { SharedSlots } from "#agent/base/slots.ts";
import { type Control, startControl } from "#agent/control/control.ts";
import { joinHost } from "#agent/control/identity/join.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import type { RegistryConfig } from "#registry/core/config.ts";
import { type Registry, startRegistry } from "#registry/registry.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { stateFilesIn } from "#test/support/base/state-files.ts";

const timers = systemTimers();
const log = SILENT_LOG;

export class RotatingMesh {
  readonly directory = mkdtempSync(join(tmpdir(), "ironmesh-rotation-"));
  readonly stateDir = join(this.directory, "server");
  readonly #agents: Control[] = [];
  #registry: Registry | undefined;
  #isRunning = false;
  /** Added to the server's wall clock. */
  aheadMs = 0;

  get registry(): Registry {
    if (this.#registry === undefined) throw new Error("the server has not started");
    return this.#registry;
  }

  /** Starts or restarts the server. */
  async start(more: Partial<RegistryConfig> = {}): Promise<void> {
    await this.stop();
    const listen = { address: "127.0.0.1", port: this.#registry?.port ?? 0 };
    this.#registry = await startRegistry(
      {
        stateDir: this.stateDir,
        listen,
        advertise: ["127.0.0.1"],
        trustDomain: "mesh.local",
        ...more,
      },
      {
        clock: { nowMs: () => performance.now() * 1_000, wallMs: () => Date.now() + this.aheadMs },
        timers: { after: (ms, ...rest) => timers.after(ms === 500 ? 10 : ms, ...rest) },
        log,
      },
    );
    this.#isRunning = true;
  }

  async stop(): Promise<void> {
    if (this.#isRunning) await this.registry.close();
    this.#isRunning = false;
  }

  read(path: string): string {
    return readFileSync(join(this.directory, path), "utf8");
  }

  run(...words: string[]) {
    const user = { type: async () => "", wait: () => Bun.sleep(30) };
    return meshctl(words, { env: { IRONMESH_CONFIG: join(this.directory, "contexts") }, user });
  }

  ca(...words: string[]) {
    return this.run("ca", ...words, "--state-dir", this.stateDir);
  }

  login(caSha256 = this.registry.caSha256) {
    const { url, operatorTokenFile } = this.registry;
    return this.run(
      "auth",
      "login",
      url,
      "--ca-sha256",
      caSha256,
      "--token-file",
      operatorTokenFile,
    );
  }

  async token(host: string): Promise<string> {
    return (
      /im1\.\S+/.exec((await this.run("host", "token", "create", "--host", host)).out)?.[0] ?? ""
    );
  }

  async join(host: string, token?: string) {
    return joinHost(token ?? (await this.token(host)), join(this.directory, host), {
      wallMs: Date.now,
      log,
    });
  }

  async startAgent(
    host: string,
    files = stateFilesIn(join(this.directory, host)),
  ): Promise<Control> {
    const agent = await startControl(
      { agentVersion: "1", slotFirst: 64, slotCapacity: 4_096 },
      {
        clock: systemClock(),
        timers,
        files,
        random: new SeededRandom(1),
        log,
        hostAddresses: () => [],
        portConflicts: () => [],
        clearSlots() {},
        slots: new SharedSlots(new ArrayBuffer(64)),
        series: () => [],
        onKeys() {},
        onSnapshot() {},
      },
    );
    this.#agents.push(agent);
    return agent;
  }

  async close(): Promise<void> {
    for (const agent of this.#agents) await agent.stop();
    await this.stop();
    rmSync(this.directory, { recursive: true });
  }
}
