// Drives the demo's config server through the same meshctl commands that a user would run.
import type { MeshStatus } from "#agent/api/operator/operator-api.ts";
import type { ExecResult } from "#agent/io/program.ts";
import { type ExampleName, examplePath } from "./run-directory.ts";
import { run } from "./shell.ts";

/** Name of the CLI context that the demo creates. */
export const CONTEXT = "demo";

export class Operator {
  readonly #meshctl: readonly string[];
  readonly #env: { readonly [name: string]: string };

  /** Without `contextsFile`, the context is stored in the user's default file. */
  constructor(meshctl: readonly string[], contextsFile: string | undefined) {
    this.#meshctl = meshctl;
    this.#env = {
      NO_COLOR: "1",
      IRONMESH_CONTEXT: CONTEXT,
      ...(contextsFile === undefined ? {} : { IRONMESH_CONFIG: contextsFile }),
    };
  }

  /** The meshctl command as a user would paste it. */
  commandLine(): string {
    return this.#meshctl.join(" ");
  }

  run(...args: readonly string[]): Promise<ExecResult> {
    return run([...this.#meshctl, ...args], { env: this.#env });
  }

  async runOrThrow(...args: readonly string[]): Promise<string> {
    const { code, stdout, stderr } = await this.run(...args);
    if (code === 0) return stdout;
    throw new Error(`meshctl ${args.join(" ")} exited with ${code}: ${(stderr || stdout).trim()}`);
  }

  async apply(name: ExampleName): Promise<void> {
    await this.runOrThrow("apply", "-f", examplePath(name), "--now", "--yes");
  }

  /** Whether every host is connected and up to date with the latest version. */
  async areAllCurrent(): Promise<boolean> {
    const { version, hosts } = await this.status();
    return hosts.every(({ isConnected, ackedVersion }) => isConnected && ackedVersion === version);
  }

  async delete(kind: string, name: string): Promise<void> {
    await this.runOrThrow("delete", kind, name, "--now", "--yes");
  }

  /** `address`: the host's address. Default: the server uses the source address of the join request. */
  async createToken(
    host: string,
    serviceAccounts: readonly string[],
    address?: string,
  ): Promise<string> {
    const grants = serviceAccounts.flatMap((account) => ["--service-account", account]);
    if (address !== undefined) grants.push("--address", address);
    const stdout = await this.runOrThrow("host", "token", "create", "--host", host, ...grants);
    const token = /im1\.[A-Za-z0-9_-]+/.exec(stdout)?.[0];
    if (token === undefined) throw new Error("meshctl host token create printed no token");
    return token;
  }

  async status(): Promise<MeshStatus> {
    // The exit code also reports the outages that the demo causes.
    const { stdout, stderr } = await this.run("status", "-o", "json");
    if (stdout === "") throw new Error(`meshctl status failed: ${stderr.trim()}`);
    return JSON.parse(stdout) as MeshStatus;
  }
}
