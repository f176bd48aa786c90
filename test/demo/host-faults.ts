// What the demo's checks do to its hosts: power losses, crashes and a new executable.
import { parseSocketTable } from "#agent/io/socket-table.ts";
import { isAgentReady } from "#cli/demo/lab/agents.ts";
import type { Daemon } from "#cli/demo/lab/daemon.ts";
import type { Demo } from "#cli/demo/lab/demo.ts";
import { installScript } from "#cli/demo/lab/deno.ts";
import { EXECUTABLE_IN_HOST, killIfThere, type Lab } from "#cli/demo/lab/lab.ts";
import { PROGRAMS, startPrograms } from "#cli/demo/lab/programs.ts";
import { run, runOrThrow } from "#cli/demo/lab/shell.ts";
import { START_WITHIN_MS, until } from "#cli/demo/lab/until.ts";
import {
  address6Of,
  type DemoHost,
  gateway6Of,
  gatewayOf,
  HOSTS,
  namespaceOf,
  RUN_DIRECTORY,
} from "#cli/demo/parts/layout.ts";

/** Takes a host's link down, and then kills every process but the holder of its namespaces. */
export async function powerOff({ lab }: Demo, host: DemoHost): Promise<void> {
  const namespace = namespaceOf(host);
  await runOrThrow(["ip", "-n", namespace, "link", "set", "eth0", "down"]);
  const { stdout } = await run(["ip", "netns", "pids", namespace]);
  for (const pid of stdout.split(/\s+/).filter(Boolean).map(Number))
    if (pid !== lab.holderPid(namespace)) killIfThere(pid);
}

/** Boots the host: network, then programs, then its agent once they listen. */
export async function powerOn(demo: Demo, host: DemoHost): Promise<void> {
  await plugIn(host);
  startPrograms(demo.lab, host);
  const programs = PROGRAMS.filter(({ name }) => host.programs.includes(name));
  await until(`the programs of ${host.name}`, START_WITHIN_MS, async () => {
    const listening = await listeningPorts(demo.lab, host);
    return programs.every(({ port }) => listening.includes(port));
  });
  await demo.agentOn(host).start();
  await until(`the agent of ${host.name}`, START_WITHIN_MS, () => isAgentReady(host));
}

/** Brings the link up, and restores the addresses and routes that the kernel dropped. */
async function plugIn(host: DemoHost): Promise<void> {
  const own = namespaceOf(host);
  const lines = [
    `ip -n ${own} link set eth0 up`,
    `ip -n ${own} route replace default via ${gatewayOf(host)}`,
    "[ -d /proc/sys/net/ipv6 ] || exit 0",
    `ip -n ${own} addr replace ${address6Of(host)}/64 dev eth0 nodad`,
    `ip -n ${own} route replace default via ${gateway6Of(host)}`,
  ];
  await runOrThrow(["sh", "-e"], { input: `${lines.join("\n")}\n` });
}

/** Listening TCP ports of both address families. */
async function listeningPorts(lab: Lab, host: DemoHost): Promise<readonly number[]> {
  const files = ["/proc/net/tcp", "/proc/net/tcp6"];
  const { stdout } = await lab.run(namespaceOf(host), ["cat", ...files], { uid: 0 });
  return parseSocketTable(stdout, "listen").map(({ local }) => local.port);
}

/**
 * Sends SIGKILL and restarts as soon as the process is gone, like systemd's Restart=always. The
 * times are wall-clock times.
 */
export async function crash(daemon: Daemon): Promise<{ killedAtMs: number; goneAtMs: number }> {
  const killedAtMs = await daemon.stop("SIGKILL");
  const goneAtMs = Date.now();
  await daemon.start();
  return { killedAtMs, goneAtMs };
}

/**
 * Replaces the hosts' executable by a copy, as a package manager would. Running processes retain
 * the old file.
 */
export async function replaceExecutable(lab: Lab): Promise<void> {
  if (HOSTS.some((host) => lab.usesDeno(host))) installScript();
  const file = `${RUN_DIRECTORY}/bin/meshctl.replaced`;
  await runOrThrow(["cp", "--reflink=auto", lab.executable, file]);
  const mount = ["mount", "--bind", file, EXECUTABLE_IN_HOST];
  await Promise.all(HOSTS.map((host) => runOrThrow([...lab.enter(namespaceOf(host)), ...mount])));
}
