// The one entry of the executable. Wires the CLI to the agent, the server and the redirect, each loaded only when it runs:
// `meshctl agent` must not pay for what an operator's command needs, nor the other way round.
import type { AgentOptions } from "./agent-options.ts";
import type { ApplyOptions, Programs, RedirectVerb } from "./programs.ts";
import { TAKEN_OUT, withoutToken } from "./shown-token.ts";
import { processTerminal } from "./terminal.ts";

const PROGRAMS: Programs = {
  agent: async (options) => (await import("../agent/main.ts")).runAgent(options),
  server: async (options) => (await import("../registry/main.ts")).runServer(options),
  checkSources: async (file) => (await import("../registry/main.ts")).readSources(file),
  migrate: async (options) => (await import("../registry/main.ts")).migrateServer(options),
  join: async (token, stateDir, choice) => {
    const { joinHost } = await import("../agent/control/join.ts");
    return joinHost(token, stateDir, { wallMs: () => Date.now(), log: await stderrLog() }, choice);
  },
  redirect,
  containers: async (tell) =>
    (await import("../agent/os/container-runtimes.ts")).tellContainers(tell),
  tryRedirect: tryIt,
  kernelGaps: async ({ mode, dns }) => {
    const [{ kernelGaps }, { hostRunner }, { kernelHasIpv6 }] = await Promise.all([
      import("../agent/control/redirect-trial.ts"),
      import("../agent/os/redirect/runner.ts"),
      import("../agent/os/host-facts.ts"),
    ]);
    return kernelGaps({ backend: "nft", mode, dns, hasIpv6: kernelHasIpv6() }, hostRunner());
  },
  refuseHost: async ({ dns, redirect: how }) => {
    if (!dns || how === "none") return undefined;
    const [{ capturedOf }, { readHostResolvers }, { refuseResolvers }] = await Promise.all([
      import("../agent/control/host-names.ts"),
      import("../agent/os/host-resolvers.ts"),
      import("../agent/os/redirect/input.ts"),
    ]);
    return refuseResolvers(capturedOf(readHostResolvers()));
  },
};

async function tryIt({ redirect: backend, mode, dns }: AgentOptions) {
  const [{ tryRedirect }, { openEmptyNetwork }, { kernelHasIpv6 }] = await Promise.all([
    import("../agent/control/redirect-trial.ts"),
    import("../agent/os/redirect/empty-network.ts"),
    import("../agent/os/host-facts.ts"),
  ]);
  const chosen = backend === "none" ? "auto" : backend;
  return tryRedirect({ backend: chosen, mode, dns, hasIpv6: kernelHasIpv6() }, openEmptyNetwork);
}

async function stderrLog() {
  const { LineLog } = await import("../agent/base/log.ts");
  const write = (line: string): void => void process.stderr.write(line);
  return new LineLog("warn", { write, wallMs: () => Date.now() });
}

async function redirect(verb: RedirectVerb, options: AgentOptions, how: ApplyOptions = {}) {
  const [agent, tool, { readStoredSnapshot }, facts, { hostRunner }, { MESH_PORT }, users, names] =
    await Promise.all([
      import("../agent/control/agent-options.ts"),
      import("../agent/control/redirect-tool.ts"),
      import("../agent/control/stored-snapshot.ts"),
      import("../agent/os/host-facts.ts"),
      import("../agent/os/redirect/runner.ts"),
      import("../agent/api/mesh-wire.ts"),
      import("../agent/os/host-users.ts"),
      Promise.all([
        import("../agent/control/host-names.ts"),
        import("../agent/os/host-resolvers.ts"),
      ]),
    ]);
  const [{ capturedOf }, { readHostResolvers }] = names;
  const { stateDir } = options;
  const stored = { stateDir, build: agent.AGENT_BUILD, addresses: facts.hostAddresses() };
  const log = await stderrLog();
  const { RedirectCommand } = await import("../agent/control/redirect-undo.ts");
  const { ContainerCgroups } = await import("../agent/os/container-cgroups.ts");
  return new RedirectCommand(
    {
      backend: options.redirect === "none" ? "auto" : options.redirect,
      mode: options.mode,
      agentUid: tool.ownerOfDirectory(stateDir) ?? process.getuid?.() ?? 0,
      hostListenerPort: agent.HOST_LISTENER_PORT,
      inboundPort: agent.INBOUND_PORT,
      containerPort: agent.CONTAINER_PORT,
      meshPort: MESH_PORT,
      dnsPort: agent.DNS_PORT,
      resolvers: options.dns ? capturedOf(readHostResolvers()) : [],
      hasIpv6: how.isBoot === true ? facts.kernelHasIpv6() : facts.listensIpv6(),
      exclusions: {
        uids: options.excludeUids,
        cidrs: options.excludeCidrs,
        ports: options.excludePorts,
      },
      sshPorts: [22],
      guardPipe: agent.guardPipe(stateDir),
    },
    {
      ...how,
      say: (line) => void process.stderr.write(`${line}\n`),
      runner: hostRunner(),
      owners: users.ownersOfHost(hostRunner(), new ContainerCgroups(stateDir)),
      loadSnapshot: () => readStoredSnapshot(stored, { log }),
    },
  ).run(verb);
}

const words = process.argv.slice(2);
const hidden = withoutToken(words);
if (hidden !== undefined) {
  // Before all else: while the token is among the arguments, every user of the host can read it.
  const { restartWith } = await import("../agent/os/restart.ts");
  restartWith(hidden.words, { name: TAKEN_OUT, text: hidden.token });
}
const [first, ...rest] = words;
const isAnswered = ["--help", "-h", "--check-config"].some((word) => rest.includes(word));
if (first === "agent" && !isAnswered) await startAgent(rest);
else {
  if (first === "server" && !isAnswered)
    (await import("../agent/os/runtime-options.ts")).useServerRuntimeOptions();
  const { runCli } = await import("./run.ts");
  await end(await runCli(words, processTerminal(), PROGRAMS));
}

/** Past commander and all packages of the CLI: from exec to the first request counts in milliseconds. */
async function startAgent(options: readonly string[]): Promise<void> {
  try {
    const { useRuntimeOptions } = await import("../agent/os/runtime-options.ts");
    useRuntimeOptions();
    const { prepareThread } = await import("../agent/os/thread.ts");
    prepareThread();
    const { parseAgentOptions } = await import("./agent-options.ts");
    await PROGRAMS.agent(parseAgentOptions(options));
    await end(0);
  } catch (error) {
    const { tellFailure } = await import("./run.ts");
    await end(await tellFailure(error, processTerminal()));
  }
}

/** Whatever threads or sockets a failure left behind; but not before what was printed has reached its pipe. */
async function end(exitCode: number): Promise<never> {
  for (const stream of [process.stdout, process.stderr])
    await new Promise<void>((resolve) => {
      stream.on("error", () => resolve()); // nobody reads any more
      stream.end(() => resolve()); // the callback of a write comes before what waits in a full pipe has left
    });
  return process.exit(exitCode);
}
