// A real config server with join rules, and machines that run `meshctl join` against it. Every
// endpoint of a cloud points to loopback, so no test can reach a real one.

import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { MachineView } from "#agent/api/operator/join-rules.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { joinByAttestation } from "#agent/control/identity/attestation/attested-join.ts";
import type { Programs } from "#cli/options/programs.ts";
import type { RegistryConfig } from "#registry/core/config.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { GroupServer } from "#test/support/server/group-server.ts";

type Environment = Readonly<Record<string, string>>;

const CLOSED_PORT = "127.0.0.1:1";
export const NO_CLOUD: Environment = {
  GCE_METADATA_HOST: CLOSED_PORT,
  AWS_EC2_METADATA_SERVICE_ENDPOINT: `http://${CLOSED_PORT}`,
  AWS_ENDPOINT_URL_STS: `http://${CLOSED_PORT}`,
  TPM2TOOLS_TCTI: "swtpm:path=/nonexistent",
};

/** The server reads the endpoint of STS at its start. */
export async function startServer(
  stateDir: string,
  more: Partial<RegistryConfig> = {},
  stsUrl = `http://${CLOSED_PORT}`,
): Promise<GroupServer> {
  process.env["AWS_ENDPOINT_URL_STS"] = stsUrl;
  return GroupServer.start(stateDir, more);
}

export class RuleMesh {
  readonly directory = mkdtempSync(join(tmpdir(), "ironmesh-rules-"));
  server!: GroupServer;

  static async start(stsUrl?: string, more: Partial<RegistryConfig> = {}): Promise<RuleMesh> {
    const mesh = new RuleMesh();
    mesh.server = await startServer(mesh.path("server"), more, stsUrl);
    await mesh.logIn();
    return mesh;
  }

  async logIn(): Promise<void> {
    this.server.logIn();
    const { url, caSha256, operatorTokenFile } = this.server.registry;
    await this.admin(`auth login ${url} --ca-sha256 ${caSha256} --token-file ${operatorTokenFile}`);
  }

  async close(): Promise<void> {
    await this.server.close();
    rmSync(this.directory, { recursive: true });
  }

  path(name: string): string {
    return join(this.directory, name);
  }

  admin(line: string) {
    return meshctl(line.split(" "), { env: { IRONMESH_CONFIG: this.path("contexts") } });
  }

  /** Throws unless the server stores the rule. */
  async rule(name: string, options: string): Promise<void> {
    const { exitCode, err } = await this.admin(`host rule set ${name} --max-hosts 200 ${options}`);
    if (exitCode !== 0) throw new Error(err);
  }

  /** Runs `meshctl join` with the state directory `disk`. Resolves with all its output. */
  async join(disk: string, args: readonly string[] = [], env: Environment = {}): Promise<string> {
    const { url, caSha256 } = this.server.registry;
    const deps = { wallMs: Date.now, log: SILENT_LOG, env: { ...NO_CLOUD, ...env } };
    const programs: Partial<Programs> = {
      join: (means, stateDir, choice) =>
        typeof means === "string"
          ? Promise.reject(new Error("these machines have no token"))
          : joinByAttestation(means, stateDir, deps, choice),
    };
    const line = `join --no-check --state-dir ${this.path(disk)} --server ${url} --ca-sha256 ${caSha256}`;
    const { out, err } = await meshctl([...line.split(" "), ...args], { programs });
    return `${out}\n${err}`;
  }

  async machineOf(host: string): Promise<MachineView> {
    const all: MachineView[] = JSON.parse((await this.admin("host machine list -o json")).out);
    const found = all.find((one) => one.host === host);
    if (found === undefined) throw new Error(`no machine has joined as ${host}`);
    return found;
  }
}
