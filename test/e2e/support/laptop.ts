// A person's machine without an agent and without root: a user on host c of a Mesh.
import type { ChildProcess } from "node:child_process";
import { chownSync, mkdirSync, readFileSync } from "node:fs";
import { ADDRESS, type As, eventually } from "#test/support/hosts/hosts.ts";
import type { Member, Mesh } from "./mesh.ts";
import { UID } from "./ports.ts";

/** The YAML blocks of docs/tasks/port-forward.md, with the hosts and addresses of a Mesh. */
export function pageExamples() {
  const page = readFileSync("docs/tasks/port-forward.md", "utf8")
    .replaceAll("[gate1]", "[a]")
    .replaceAll("10.0.0.10", ADDRESS.c);
  const [gateway = "", policy = "", incident = "", login = ""] = [
    ...page.matchAll(/^```yaml\n(.*?)^```$/gms),
  ].map(([, block]) => block ?? "");
  return { gateway, login, policy, incident };
}

/** Makes the host the gateway, as that page does. */
export async function addAccessGateway(mesh: Mesh, host: Member = "a"): Promise<void> {
  await mesh.meshctl("host", "grant", "add", host, "istio-system/access-gateway");
  await mesh.apply(pageExamples().gateway.replace("[a]", `[${host}]`));
}

export interface Forward {
  readonly child: ChildProcess;
  /** The local ports, in the order of the arguments. */
  readonly ports: readonly number[];
  output(): string;
}

let logs = 0;

export class Laptop {
  readonly as: As;
  readonly #mesh: Mesh;
  readonly #meshctl: readonly string[];

  constructor(mesh: Mesh, name: string, env: As["env"] = {}, meshctl = mesh.command) {
    const home = mesh.stateOf(`laptop-${name}`);
    mkdirSync(home, { recursive: true });
    chownSync(home, UID.outside, UID.outside);
    this.as = {
      uid: UID.outside,
      env: { ...env, HOME: home, IRONMESH_CONFIG: `${home}/contexts` },
    };
    this.#mesh = mesh;
    this.#meshctl = meshctl;
  }

  /** The arguments of `meshctl auth login`, without a credential. */
  loginArgs(server = `https://${ADDRESS.c}:15010`): string[] {
    const hash = readFileSync(`${this.#mesh.stateOf("server")}/ca-sha256`, "utf8").trim();
    return ["auth", "login", server, "--ca-sha256", hash];
  }

  /** Creates the operator, and logs in with its token. */
  async logIn(name: string, options = ["--role", "port-forward"], server?: string): Promise<this> {
    const created = await this.#mesh.meshctl("auth", "operator", "create", name, ...options);
    const input = /^[\w-]{43}$/m.exec(created)?.[0] ?? created;
    const { code, stderr } = await this.run([...this.#meshctl, ...this.loginArgs(server)], input);
    if (code !== 0) throw new Error(`login of ${name}: ${stderr}`);
    return this;
  }

  run(command: readonly string[], input = "", timeoutMs?: number) {
    return this.#mesh.hosts.run("c", command, { ...this.as, input }, timeoutMs);
  }

  meshctl(...args: readonly string[]) {
    return this.run([...this.#meshctl, ...args]);
  }

  /** Starts a program. Its output includes standard error. */
  spawn(command: readonly string[]): Omit<Forward, "ports"> {
    const log = `laptop-${logs++}`;
    const child = this.#mesh.hosts.spawn("c", command, { ...this.as, log });
    return { child, output: () => this.#mesh.log(log) };
  }

  spawnMeshctl(...args: readonly string[]): Omit<Forward, "ports"> {
    return this.spawn([...this.#meshctl, ...args]);
  }

  /** Resolves once `meshctl port-forward` listens. */
  async forward(...args: readonly string[]): Promise<Forward> {
    const { child, output } = this.spawnMeshctl("port-forward", ...args);
    const ports = await eventually("port-forward listens", () => {
      if (child.exitCode !== null) throw new Error(`port-forward ended: ${output()}`);
      const found = [...output().matchAll(/^Forwarding from 127\.0\.0\.1:(\d+)/gm)];
      return found.length > 0 && found.map(([, port]) => Number(port));
    });
    return { child, output, ports };
  }
}
