// Checks that each of the agent's ports is either bound by the agent or free.

import { isLoopback } from "#agent/base/net/ip-text.ts";
import { agentOf, type Facts } from "#cli/check/facts.ts";
import type { Process } from "#cli/check/reading/processes.ts";
import type { Listening } from "#cli/check/reading/sockets.ts";
import { AS_ROOT, type Finding, findingsFor } from "#cli/host/finding.ts";
import { type AgentPort, agentPorts } from "./agent-ports.ts";

const { ok, error, unseen } = findingsFor("ports");

/** systemd (pid 1) holds the listeners of a service that is down. */
const INIT = 1;

export function checkPorts(facts: Facts): readonly Finding[] {
  const findings = agentPorts(facts).flatMap((port) => checkPort(port, facts));
  if (findings.length > 0) return findings;
  const ports = [...new Set(agentPorts(facts).map(({ port }) => port))].join(", ");
  return [
    ok(
      "ports",
      agentOf(facts) === undefined && facts.agentPids.length === 0
        ? `${ports} are free`
        : `the agent listens on ${ports}`,
    ),
  ];
}

function checkPort(wanted: AgentPort, facts: Facts): readonly Finding[] {
  const { purpose, protocol, port } = wanted;
  const title = `port ${port}/${protocol} (${purpose})`;
  const here = facts.sockets.filter((socket) => conflictsWith(socket, wanted));
  const agent = agentOf(facts)?.status.pid;
  const own = [agent, INIT, ...facts.agentPids];
  const foreignSockets = here.filter(({ pids }) => !pids.some((pid) => own.includes(pid)));
  const [foreign] = foreignSockets;
  if (foreign === undefined) {
    if (agent === undefined || here.length > 0) return [];
    return [
      error(
        "not-listening",
        `the agent does not listen on ${title}`,
        "journalctl -u ironmesh-agent -n 50 # the agent's log shows the reason",
      ),
    ];
  }
  // Only root can inspect the descriptors of other users' processes, including the agent's.
  if (foreign.pids.length === 0 && !facts.isRoot)
    return facts.agent === undefined
      ? [
          error(
            "port-conflict",
            `${title} is taken by a process of uid ${foreign.uid}`,
            "sudo meshctl check # names the process",
          ),
        ]
      : [unseen("holder", `the owner of ${title}`, AS_ROOT)];
  return [
    error(
      "port-conflict",
      `${title} is taken by ${holderText(foreign, facts.processes)}`,
      freeText(foreign),
    ),
  ];
}

function conflictsWith({ protocol, address, port }: Listening, wanted: AgentPort): boolean {
  if (protocol !== wanted.protocol || port !== wanted.port) return false;
  if (wanted.on === "all") return true;
  return address === "0.0.0.0" || address === "::" || isLoopback(address);
}

/** `pid 12 (nginx: nginx -g daemon off), uid 33` */
export function holderText(
  { pids, uid }: Pick<Listening, "pids" | "uid">,
  processes: readonly Process[],
): string {
  const [pid] = pids;
  const process = processes.find((one) => one.pid === pid);
  if (pid === undefined || process === undefined)
    return `a socket of uid ${uid} that no process here has open`;
  const commandLine = process.args.join(" ").slice(0, 80);
  return `pid ${pid} (${process.name}${commandLine === "" ? "" : `: ${commandLine}`}), uid ${process.uid}`;
}

const freeText = ({ pids: [pid], port, protocol }: Listening): string =>
  pid === undefined
    ? `ss -l${protocol === "tcp" ? "t" : "u"}np 'sport = :${port}' # find the socket's owner, in each network namespace, then stop it`
    : `stop it, or have it listen elsewhere: systemctl status ${pid}; kill ${pid}`;
