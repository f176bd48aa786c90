// A mesh that is installed from the package, for tests that follow users' pages: agents on the
// machines a and b, and the config server on c.
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { ADDRESS, eventually, Hosts } from "#test/support/hosts/hosts.ts";
import type { ImageRecipe } from "./base-image.ts";
import { Machine } from "./machine.ts";
import { joinToken } from "./mesh.ts";
import { testPackages } from "./test-packages.ts";

const STATE = "/var/lib/ironmesh/server";
const IMAGE: ImageRecipe = {
  name: "monitoring",
  suite: "bookworm",
  packages: ["cron", "monitoring-plugins-basic", "prometheus-blackbox-exporter", "haproxy"],
  disabled: ["cron", "prometheus-blackbox-exporter", "haproxy"],
};

export const STRICT = `
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: default, namespace: istio-system }
spec: { mtls: { mode: STRICT } }`;

export class PackagedMesh {
  hosts!: Hosts;
  a!: Machine;
  b!: Machine;
  c!: Machine;

  /** The arguments are the service accounts that each host is granted. */
  async up(onA: readonly string[], onB: readonly string[]): Promise<void> {
    this.hosts = await Hosts.up();
    const boot = async (name: "a" | "b" | "c") => {
      this[name] = await Machine.boot(name, this.hosts.namespaceOf(name), IMAGE);
      await runOrThrow(["sh", "-c", `cp ${directory}/*.deb ${this[name].path("root")}`]);
      await this[name].sh("dpkg -i /root/*.deb; rm /root/*.deb");
    };
    const directory = testPackages(this.hosts.directory, "0.1.0", "dist/meshctl");
    await Promise.all([boot("a"), boot("b"), boot("c")]);
    const login = `https://${ADDRESS.c}:15010 --ca-sha256 $(cat ${STATE}/ca-sha256)`;
    await this.c.sh(
      `meshctl server install && meshctl auth login ${login} <${STATE}/operator-token`,
    );
    const join = async (machine: Machine, accounts: readonly string[]) =>
      machine.sh(
        `echo ${await joinToken(this.c, machine.name, accounts)} | meshctl join - --no-check`,
      );
    await Promise.all([join(this.a, onA), join(this.b, onB)]);
  }

  async apply(yaml: string): Promise<void> {
    this.c.write("root/applied.yaml", yaml);
    await this.c.sh("meshctl apply --now --yes --wait -f /root/applied.yaml");
  }

  async down(): Promise<void> {
    for (const machine of [this.a, this.b, this.c]) await machine?.remove();
    await this.hosts?.down();
  }
}

/** Repeats a script until its output matches, whatever its exit code. */
export async function untilOutput(
  machine: Machine,
  script: string,
  pattern: RegExp,
  withinMs = 20_000,
) {
  let output = "";
  const matches = async (): Promise<boolean> => {
    output = await machine.sh(`sleep 0.3; (${script}\n) 2>&1 || true`);
    return pattern.test(output);
  };
  await eventually(script, matches, withinMs).catch(() => {
    throw new Error(`${machine.name}: ${script}\ndoes not match ${pattern}: ${output}`);
  });
}
