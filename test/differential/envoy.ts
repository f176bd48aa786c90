// Runs the real Envoy on loopback.
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import type { Socket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { dial } from "./client.ts";
import { type Json, loopback, onLoopback, PROXY_PROTOCOL } from "./envoy-config.ts";

const CLOSED_PORT = 1;
const WAIT_MS = 60_000;
/** The runtime flags of Istio's bootstrap that concern requests. */
const RUNTIME = {
  "re2.max_program_size.error_level": 32_768,
  "envoy.reloadable_features.http_reject_path_with_fragment": false,
  "envoy.reloadable_features.coalesce_lb_rebuilds_on_batch_update": false,
};

let program: string | undefined;
function envoyProgram(): string {
  program ??= Bun.spawnSync(["bash", join(import.meta.dirname, "../../test/peers/envoy")], {
    stderr: "inherit",
  })
    .stdout.toString()
    .trim();
  return program;
}

/** Polls more often than `eventually`, because each scenario waits several times. */
export async function until(what: string, holds: () => boolean | Promise<boolean>): Promise<void> {
  const startedMs = performance.now();
  while (!(await holds())) {
    const waitedMs = performance.now() - startedMs;
    if (waitedMs > WAIT_MS) throw new Error(`not within ${WAIT_MS} ms: ${what}`);
    await Bun.sleep(2 + waitedMs / 4);
  }
}

export class Envoy implements Disposable {
  readonly #directory: string;
  readonly #process: Bun.Subprocess;
  readonly #ports = new Map<string, number>();

  /** `bootstrap` has the resources, or their sources. */
  constructor(bootstrap: Json, parentDirectory = tmpdir()) {
    this.#directory = mkdtempSync(join(parentDirectory, "ironmesh-envoy-"));
    const config = {
      admin: { address: loopback(0) },
      layered_runtime: { layers: [{ name: "istio", static_layer: RUNTIME }] },
      stats_config: {
        stats_matcher: {
          inclusion_list: {
            patterns: [
              { prefix: "wasmcustom." },
              { contains: ".lua." },
              { suffix: ".membership_total" },
              { contains: "warming" },
            ],
          },
        },
      },
      ...bootstrap,
    };
    writeFileSync(this.#file("envoy.json"), JSON.stringify(config));
    const files = ["-c", this.#file("envoy.json"), "--admin-address-path", this.#file("admin")];
    const options = ["--disable-hot-restart", "--concurrency", "1", "--drain-time-s", "1"];
    this.#process = Bun.spawn(
      ["setpriv", "--pdeathsig", "KILL", envoyProgram(), ...files, ...options, "-l", "error"],
      { stdout: "ignore", stderr: Bun.file(this.#file("log")) },
    );
  }

  /** Each listener needs a name, and gets a free port. Throws with Envoy's log if it rejects the configuration. */
  static async start(listeners: readonly Json[], clusters: readonly Json[]): Promise<Envoy> {
    const envoy = new Envoy({
      static_resources: {
        clusters,
        listeners: listeners.map((listener) => ({
          ...listener,
          address: loopback(0),
          enable_reuse_port: false,
          listener_filters: [PROXY_PROTOCOL, ...(listener["listener_filters"] ?? [])],
        })),
      },
    });
    await until("Envoy starts", () => envoy.isReady()).catch((error: unknown) => {
      envoy[Symbol.dispose]();
      throw error;
    });
    return envoy;
  }

  /** A response also shows that Envoy's main thread has done its earlier work, such as an ejection. */
  async admin(path: string): Promise<Response | undefined> {
    const address = existsSync(this.#file("admin"))
      ? readFileSync(this.#file("admin"), "utf8")
      : "";
    return address ? fetch(`http://${address}${path}`).catch(() => undefined) : undefined;
  }

  /** True if no listener or cluster is warming. It then reads the listeners' ports. Throws if Envoy has exited. */
  async isReady(): Promise<boolean> {
    if (this.#process.exitCode !== null)
      throw new Error(`Envoy has exited: ${readFileSync(this.#file("log"), "utf8").slice(-2_000)}`);
    if ((await this.admin("/ready"))?.ok !== true) return false;
    const warming = await (await this.admin("/stats?filter=_manager.*warming"))?.text();
    if (warming === undefined || /: [1-9]/.test(warming)) return false;
    this.#ports.clear();
    const list = (await (await this.admin("/listeners?format=json"))?.json()) as Json;
    for (const { name, local_address } of list["listener_statuses"] ?? [])
      this.#ports.set(name, local_address.socket_address.port_value);
    return true;
  }

  /** Opens a connection that the listener takes for one from `source` to `address:port`. */
  connect(listener: string, source: string, address: string, port: number): Promise<Socket> {
    const preamble = `PROXY TCP4 ${source} ${address} 40000 ${port}\r\n`;
    return dial(this.#ports.get(listener) ?? CLOSED_PORT, preamble, onLoopback(source));
  }

  #file(name: string): string {
    return join(this.#directory, name);
  }

  [Symbol.dispose](): void {
    this.#process.kill("SIGKILL");
    rmSync(this.#directory, { recursive: true });
  }
}
