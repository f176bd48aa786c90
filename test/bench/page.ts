// Generates docs/development/benchmarks.md: the figures, the method, and the reasons for missed targets.
import { execFileSync } from "node:child_process";
import { loadavg } from "node:os";
import type { Pace } from "./cases/load-cases.ts";
import { WARM_AGE_S } from "./programs/at-rate.ts";
import {
  detailTable,
  machine,
  otherRuntimeTable,
  type Row,
  resultTable,
  verdict,
} from "./table.ts";

interface Measured {
  readonly rows: readonly Row[];
  readonly pace: Pace;
}

const LOAD_BEFORE = loadavg()[0] ?? Number.NaN;

/** `deno` holds the results of the cases that were repeated under Deno. */
export function page(rows: readonly Row[], pace: Pace, deno: Measured): string {
  return `# Benchmarks

Written by \`npm run bench\`; do not edit. Date: ${new Date().toISOString().slice(0, 10)}.

${machine()}
- load average when it began: ${LOAD_BEFORE.toFixed(1)} (a quiet machine: below 0.5)
- ${pace.rounds} rounds of ${pace.seconds} s a contender, one after the other in turns, after a round to warm up; medians of the rounds
- clients (wrk, h2load, iperf3) and backends (nginx, iperf3) share one core, the proxies under test have the other; an mTLS pair shares it
- HTTP/2 and gRPC are HTTP/2 on both sides of each proxy, by prior knowledge; nginx serves the pages, a small server of the benchmark's own
  the calls (\`test/bench/programs/grpc-server.ts\`). h2load gives its messages a length, which gRPC's clients do not
- UDP: 16 flows of a client and an echo of the benchmark's own (\`test/bench/programs/datagrams.ts\`, many datagrams a system call), 16 datagrams of each on
  their way; questions and answers are counted. Since 2026-11-27 the client sends by UDP_SEGMENT: sent one by one they cost its core more than they cost a proxy's. nginx relays by its stream module; ours keeps identity, policy and figures of each flow besides
- consul is its own built-in proxy (\`consul connect proxy\`, one for each end of the pair, TLS 1.3 and P-256 by its CA): the same wrk and iperf3 through
  opaque TCP of ours and through it, at most five rounds
- new mTLS connections are opaque TCP, one a request. \`% resumed\` is counted by whoever accepts. For the full handshakes the dialling agent has
  \`--tls-resumption never\` and haproxy's server line \`no-ssl-reuse\`; until 2026-11-26 this row had ours resuming against haproxy's full ones
- hosts are two network namespaces joined by a veth cable; one data thread an agent (\`--workers 1\`)
- in the rows "warm ... cores" and "young ..." agents have the default number of data threads. All proxies may use these cores, and callers and apps share the first.
  CPU there is that of all processes of the agents, ended children included
- warm agents have served 60,000 requests at full speed and are at least ${WARM_AGE_S} s old; young ones have just started
- Ironmesh as shipped: redirect by iptables, identity by listener, metrics, \`x-request-id\`, default policies
- haproxy and nginx as their users would tune them for this work: keep-alive and connection reuse to the backend, request id
  and forwarded-for on each request, no access log; the pair with TLS 1.3, P-256 and certificates verified on both ends

## Asked and reached

CPU is the scheduler's count for all threads of the proxies, divided by the requests they served: it does not depend on which side
of the machine was the bottleneck. \`ratio\` is ours over the peer's, of several over the cheapest; \`holds\` says whether \`must\` (yes) or even \`goal\` is reached.

${resultTable(rows)}

${missed(rows)}## Under load

${detailTable(rows)}

${underDeno(rows, deno)}`;
}

/**
 * The first line of `deno --version`, such as "Deno 2.9.6 (stable, release,
 * x86_64-unknown-linux-gnu)".
 */
const denoVersion = (): string =>
  execFileSync(process.env["IRONMESH_DENO"] ?? "deno", ["--version"])
    .toString()
    .split("\n")[0]
    ?.replace("deno", "Deno") ?? "";

const underDeno = (rows: readonly Row[], { rows: found, pace }: Measured): string =>
  found.length === 0
    ? ""
    : `## Under Deno

${denoVersion()}: the same sources as a bundle that \`deno run\` runs (\`docs/decisions/0032-deno.md\`): config server, both agents and all commands, after the rest of this
page, alternating with its own haproxy runs. It has fewer and shorter cases: ${pace.rounds} rounds of ${pace.seconds} s after one to warm up. These figures have no bounds; \`ratio\` is
Deno's over haproxy's, and \`to Bun\` over the executable's above, from another hour of this machine. UDP between mesh hosts and resumption are unavailable on Deno.

${otherRuntimeTable("Deno", found, rows)}
`;

/** Profiling results for each case, shown only where a figure misses its `must` or its goal. */
const REASONS: readonly (readonly [caseBegins: string, reason: string])[] = [
  [
    "HTTP/1.1 one hop",
    `A request needs four packets on the host, and the kernel's work on them dominates: on a fast and quiet machine 12.7 of ours and 11.7 of haproxy's
15 us (2026-11-26, perf). haproxy's own code takes 3.8 us, ours 2.2 with batched system calls (io_uring, decision 12); ours has the redirect's address
translation besides, 0.6 us. The kernel's part of ours is 0.85 of all that haproxy costs: 0.80 would need less of the kernel, and no way to that was found for a proxy over sockets
(record 38 has what was tried beside them). On slow machines, where a wake-up costs tens of microseconds, haproxy pays for each
wake-up while the agent coalesces them (decision 37): 0.57 to 0.76 on such machines on the same day.`,
  ],
  [
    "mTLS pair, 1 KB, c4",
    `Requests share a few mesh connections, and so TLS records, packets and system calls (decision 13). Few clients gain little from that. With four clients, the kernel takes
two thirds of the CPU, mostly for context switches and wake-ups. A busy thread coalesces wake-ups (decision 37) unless that delays a request.
The runtime makes the system calls of TLS sockets, and does not batch them.`,
  ],
  [
    "warm mTLS pair at 1000 requests/s",
    `At this rate no wake-ups coalesce: each request wakes each data thread twice, with cold caches. That is 95 to 150 us a request of the
pair's CPU, for haproxy as for the agents. The two idle agents together use 2 % of a core. The two callers' and servers' processes, two agents and
the peers share two cores of a virtual machine, where a wake-up costs tens of microseconds (\`finish_task_switch\` and the sends that wake a process are half of
a profile); no way to half of haproxy's cost was found.`,
  ],
  [
    "young mTLS pair",
    `Agents that have just started compile their code: about 1 s of CPU each in the first 12 s.`,
  ],
  [
    "TCP relay, small",
    `The kernel takes all but a microsecond, as for HTTP/1.1 above. The agent also pays for the redirect's address translation.`,
  ],
  [
    "HTTP/2 one hop",
    `Each write of the app carries a dozen responses. A poll delay lets one loop iteration handle several writes (decision 37). Our own code is 4 us of a request
(\`test/bench/micro/http2-cost.ts\`, decision 33), a third to a half of all.`,
  ],
  [
    "agent at c256",
    `Each connection holds buffers for both directions while 256 bodies are in flight. Chunks from the runtime's TLS sockets are freed at the end of their event
(decision 36).`,
  ],
  [
    "p99",
    `The tail depends on what else ran on the two cores: from run to run haproxy's own p99 moved between 2 and over 30 ms here. Read it with
the machine's load in view. The poll delay of a busy thread (decision 37) lengthens it by a tenth to a third on an otherwise idle machine.`,
  ],
  [
    "agent idle",
    `The memory that is not anonymous is pages of the executable, mapped again from the page cache as control code ran: one at a time on this kernel, 64 KB at a time before Linux 6.7 (decision 36).`,
  ],
  [
    "each of 5000 idle connections, plain",
    `Stream and connection are two objects, 224 bytes together (test/bench/micro/idle-cost.ts: 0.4 KB of anonymous memory each in a warm thread); the rest is code that became warm, shared by all.`,
  ],
  [
    "each of 5000 idle connections, mTLS",
    `All but the 2 KB of the plain connection beside it is the runtime's TLS socket and its state of a connection with client certificates.`,
  ],
  [
    "new mTLS connections",
    `Resumption saves the signatures and certificate chains of both ends. Key exchange, the sockets of three connections a request, their TLS
state and their teardown remain.`,
  ],
  [
    "a change of configuration",
    `All 20 agents share the two cores of this machine, so the last agent waits for the others. On separate hosts they work
in parallel.`,
  ],
  [
    "exec to first request",
    `The runtime's own start takes 13 ms; the rest is the main thread's start, the data thread's, and reading keys and snapshot.`,
  ],
];

const isTail = (row: Row): boolean => row.measure === "p99 ms";

function missed(rows: readonly Row[]): string {
  const short = rows.filter(
    (row) =>
      row.must !== undefined && verdict(row) !== "goal" && !(isTail(row) && verdict(row) === "yes"),
  );
  const relevant = REASONS.filter(([begins]) =>
    short.some((row) => (isTail(row) ? "p99" : row.name).startsWith(begins)),
  );
  if (relevant.length === 0) return "";
  const lines = relevant.map(([begins, reason]) => `- **${begins}**: ${reason}`);
  return `## What is missed, or short of its goal, and why\n\nThe shares below come from profiles taken by hand (perf, strace; 2026-11-24 to 26), not from this run.\n\n${lines.join("\n")}\n\n`;
}
