// Helpers of the VM tests: install the config server as a service, create join tokens, and copy the
// runtime for test apps.
import { chmodSync, copyFileSync, mkdirSync } from "node:fs";
import { dirname } from "node:path";
import { DENO_SCRIPT, requireDeno } from "#test/support/base/deno-script.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import type { Machine } from "./machine.ts";

export const RUNTIME = "/opt/runtime";

/** An app on host a, and its client on host b. */
export const REVIEWS_AND_CALLER = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: reviews, namespace: default }
spec:
  hosts: [a]
  serviceAccount: reviews
  process: { user: reviews }
  services: [{ name: reviews, ports: [{ port: 9080, name: http }] }]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: productpage, namespace: default }
spec: { hosts: [b], serviceAccount: productpage, process: { user: productpage } }
`;

/** Copies an executable from this host into a machine. The default is the JavaScript runtime. */
export function shareRuntime(machine: Machine, inside = RUNTIME, from = process.execPath): void {
  mkdirSync(dirname(machine.path(inside)), { recursive: true });
  copyFileSync(from, machine.path(inside));
  chmodSync(machine.path(inside), 0o755);
}

/** Installs Deno, and returns the path of the meshctl that uses it. */
export function shareDeno(machine: Machine): string {
  shareRuntime(machine, "usr/bin/deno", requireDeno());
  return DENO_SCRIPT;
}

const SLOW_NETWORK = `[Unit]\nDefaultDependencies=no\nBefore=network-online.target\n[Service]\nType=oneshot\nExecStart=sleep 300\n[Install]\nWantedBy=network-online.target\n`;
/** Delays network-online.target for minutes at each boot, as on a host with an unused interface. */
export async function slowNetwork(machine: Machine): Promise<void> {
  machine.write("etc/systemd/system/slow.service", SLOW_NETWORK);
  await machine.sh("systemctl daemon-reload; systemctl enable -q slow");
}

/**
 * Installs the server with `meshctl server install`. Resolves when an operator is logged in on the
 * machine.
 */
export async function installServer(machine: Machine, meshctl = "dist/meshctl"): Promise<void> {
  shareRuntime(machine, "/root/meshctl", meshctl);
  const { code, stderr } = await machine.exec("/root/meshctl", "server", "install");
  const login = /^ +(meshctl auth login .*)$/m.exec(stderr)?.[1];
  if (code !== 0 || login === undefined) throw new Error(`the server is not installed: ${stderr}`);
  await machine.sh(login);
}

export const operator = (server: Machine, script: string): Promise<string> => server.sh(script);

export async function joinToken(
  server: Machine,
  host: string,
  accounts: readonly string[],
): Promise<string> {
  const granted = accounts.map((account) => `--service-account default/${account}`).join(" ");
  const output = await server.sh(`meshctl host token create --host ${host} ${granted}`);
  const token = /im1\.[A-Za-z0-9_-]+/.exec(output)?.[0];
  if (token === undefined) throw new Error(`no token in ${output}`);
  return token;
}

/**
 * Waits until the agent has started no program for 3 s. An agent whose repairs never converge
 * serves traffic and logs nothing, so no other test notices it.
 */
export async function untilSettled(machine: Machine): Promise<void> {
  // Field 11 counts the page faults of the children that have ended.
  const script = `faults() { cut -d' ' -f11 /proc/$(systemctl show -P MainPID ironmesh-agent)/stat; }
    faults; sleep 3; faults`;
  await eventually("the agent stops running firewall commands", async () => {
    const [before, after] = (await machine.sh(script)).split("\n");
    return before === after;
  });
}
