// A real Vault server for full-tier tests, on loopback. It stores its data in files, so it can restart.
import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { freePort } from "#test/support/base/free-port.ts";

const READY_WITHIN_MS = 60_000;

export class TestVault {
  readonly url: string;
  /** Listens only if start() received `tls`. */
  readonly httpsUrl: string;
  rootToken = "";
  readonly #directory = mkdtempSync(join(tmpdir(), "ironmesh-vault-"));
  /** Serves request(), also from another network namespace. */
  readonly #socket = join(this.#directory, "api.sock");
  #prefix: readonly string[] = [];
  #unsealKey: string | undefined;
  #child: ChildProcess | undefined;

  private constructor(http: string, https: string) {
    this.url = `http://${http}`;
    this.httpsUrl = `https://${https}`;
  }

  /**
   * Resolves once Vault is unsealed. `tls` has the paths of PEM files for `httpsUrl`. Vault listens
   * in the network namespace `namespace`, if given.
   */
  static async start(
    tls?: { certificate: string; key: string },
    namespace?: string,
  ): Promise<TestVault> {
    const [http, https] = [`127.0.0.1:${await freePort()}`, `127.0.0.1:${await freePort()}`];
    const vault = new TestVault(http, https);
    if (namespace !== undefined) vault.#prefix = ["ip", "netns", "exec", namespace];
    const secure = tls && { address: https, tls_cert_file: tls.certificate, tls_key_file: tls.key };
    const config = {
      storage: { file: { path: join(vault.#directory, "data") } },
      listener: [
        { unix: { address: vault.#socket } },
        { tcp: { address: http, tls_disable: true } },
        ...(secure ? [{ tcp: secure }] : []),
      ],
      disable_mlock: true,
    };
    writeFileSync(join(vault.#directory, "vault.json"), JSON.stringify(config));
    await vault.resume();
    return vault;
  }

  /** Starts Vault on its existing data, and unseals it. */
  async resume(): Promise<void> {
    const script = join(import.meta.dir, "../../../test/peers/vault");
    const executable = execFileSync("bash", [script], { encoding: "utf8" }).trim();
    const args = ["server", "-log-level=error", `-config=${join(this.#directory, "vault.json")}`];
    const [file = "", ...words] = [...this.#prefix, executable, ...args];
    const child = spawn(file, words, { stdio: ["ignore", "ignore", "inherit"] });
    this.#child = child;
    const deadline = performance.now() + READY_WITHIN_MS;
    while (!(await this.request("GET", "sys/seal-status").catch(() => false))) {
      if (child.exitCode !== null || performance.now() > deadline)
        throw new Error("Vault did not start");
      await Bun.sleep(50);
    }
    if (this.#unsealKey === undefined) {
      const shares = { secret_shares: 1, secret_threshold: 1 };
      const made = await this.request<{ keys: string[]; root_token: string }>(
        "PUT",
        "sys/init",
        shares,
      );
      [this.#unsealKey, this.rootToken] = [made.keys[0], made.root_token];
    }
    await this.request("PUT", "sys/unseal", { key: this.#unsealKey });
  }

  /** Sends a request to `/v1/PATH`. Throws unless the status is 2xx. */
  async request<T>(
    method: string,
    path: string,
    body?: object,
    token = this.rootToken,
  ): Promise<T> {
    const response = await fetch(`${this.url}/v1/${path}`, {
      method,
      headers: { "x-vault-token": token },
      body: body === undefined ? null : JSON.stringify(body),
      keepalive: false,
      unix: this.#socket,
    });
    const text = await response.text();
    if (!response.ok) throw new Error(`${method} ${path}: ${response.status} ${text}`);
    return (text === "" ? undefined : JSON.parse(text)) as T;
  }

  /** Sends SIGKILL. The data stays for resume(). */
  async kill(): Promise<void> {
    const child = this.#child;
    this.#child = undefined;
    if (child?.kill("SIGKILL")) await once(child, "exit");
  }

  async stop(): Promise<void> {
    await this.kill();
    rmSync(this.#directory, { recursive: true, force: true });
  }
}
