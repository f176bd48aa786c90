// Runs the real Envoy with a static configuration, on loopback.
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import type { Socket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { dial } from "./client.ts";
import { type Json, loopback, onLoopback, typed } from "./istio/xds.ts";

const START_MS = 120_000;
/** The runtime flags of Istio's bootstrap that concern requests. */
const RUNTIME = {
  "re2.max_program_size.error_level": 32_768,
  "envoy.reloadable_features.http_reject_path_with_fragment": false,
};
/** Takes the place of the kernel's redirect: it gives Envoy the client's address and the original destination. */
const PROXY_PROTOCOL = typed("filters.listener.proxy_protocol.v3.ProxyProtocol");

let program: string | undefined;
function envoyProgram(): string {
  program ??= Bun.spawnSync(["bash", join(import.meta.dirname, "../../.ci/envoy")], {
    stderr: "inherit",
  })
    .stdout.toString()
    .trim();
  return program;
}

export class Envoy implements Disposable {
  readonly #directory = mkdtempSync(join(tmpdir(), "ironmesh-envoy-"));
  readonly #process: Bun.Subprocess;
  readonly #ports = new Map<string, number>();

  private constructor(listeners: readonly Json[], clusters: readonly Json[]) {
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
            ],
          },
        },
      },
      static_resources: {
        clusters,
        listeners: listeners.map((listener) => ({
          ...listener,
          address: loopback(0),
          enable_reuse_port: false,
          listener_filters: [PROXY_PROTOCOL, ...(listener["listener_filters"] ?? [])],
        })),
      },
    };
    writeFileSync(this.#file("envoy.json"), JSON.stringify(config));
    const files = ["-c", this.#file("envoy.json"), "--admin-address-path", this.#file("admin")];
    this.#process = Bun.spawn(
      [envoyProgram(), ...files, "--disable-hot-restart", "--concurrency", "1", "-l", "error"],
      { stdout: "ignore", stderr: Bun.file(this.#file("log")) },
    );
  }

  /** Each listener needs a name, and gets a free port. Throws with Envoy's log if it rejects the configuration. */
  static async start(listeners: readonly Json[], clusters: readonly Json[]): Promise<Envoy> {
    const envoy = new Envoy(listeners, clusters);
    const deadline = performance.now() + START_MS;
    while (!(await envoy.#readPorts())) {
      if (envoy.#process.exitCode !== null || performance.now() > deadline) {
        const log = readFileSync(envoy.#file("log"), "utf8");
        envoy[Symbol.dispose]();
        throw new Error(`Envoy did not start: ${log.slice(-2_000)}`);
      }
      await Bun.sleep(20);
    }
    return envoy;
  }

  /** A response also shows that Envoy's main thread has done its earlier work, such as an ejection. */
  async admin(path: string): Promise<Response | undefined> {
    const address = existsSync(this.#file("admin"))
      ? readFileSync(this.#file("admin"), "utf8")
      : "";
    return address ? fetch(`http://${address}${path}`).catch(() => undefined) : undefined;
  }

  async #readPorts(): Promise<boolean> {
    if ((await this.admin("/ready"))?.ok !== true) return false;
    const list = (await (await this.admin("/listeners?format=json"))?.json()) as Json;
    for (const { name, local_address } of list["listener_statuses"])
      this.#ports.set(name, local_address.socket_address.port_value);
    return true;
  }

  /** Opens a connection that the listener takes for one from `source` to `address:port`. */
  connect(listener: string, source: string, address: string, port: number): Promise<Socket> {
    const preamble = `PROXY TCP4 ${source} ${address} 40000 ${port}\r\n`;
    return dial(this.#ports.get(listener) ?? 0, preamble, onLoopback(source));
  }

  #file(name: string): string {
    return join(this.#directory, name);
  }

  [Symbol.dispose](): void {
    this.#process.kill("SIGKILL");
    rmSync(this.#directory, { recursive: true });
  }
}
