// `meshctl port-forward`: forwards local ports to a service, as the operator who is logged in.
import { usage } from "#cli/base/failure.ts";
import { type AddCommand, clientOf, contextOption } from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";

export const addPortForward: AddCommand = (program, cli) => {
  const command = program
    .command("port-forward")
    .summary("forward local ports to a service, through a gateway")
    .description(
      "Listens on this machine's loopback addresses, and forwards each connection to the service until you interrupt it. It needs no agent and no root. An AuthorizationPolicy must name you or one of your groups.",
    )
    .argument("<service>", "name of the service, also as NAME.NAMESPACE or svc/NAME")
    .argument(
      "<port...>",
      "port of the service, LOCAL:PORT for another local port, or :PORT for a free one",
      (text, before: readonly PortPair[] = []) => [...before, parsePorts(text)],
    )
    .option("-n, --namespace <name>", "namespace of the service", "default")
    .option(
      "--gateway <host:port>",
      "address of the gateway or its load balancer (default: those that the config server names)",
      parseGateway,
    )
    .option(
      "--allow-host <name>",
      "also forward HTTP requests for this host name, besides localhost; repeatable",
      (name, before: readonly string[] = []) => [...before, name.toLowerCase()],
    )
    .addOption(contextOption())
    .action(async (service, ports, options) => {
      const client = clientOf(cli, options, SERVER_TIMEOUT_MS);
      const { portForward } = await import("#cli/port-forward/port-forward.ts");
      await portForward(
        {
          service: service.replace(/^(?:svc|services?)\//, ""),
          namespace: options.namespace,
          ports,
          gateway: options.gateway,
          allowedHosts: options.allowHost ?? [],
        },
        { client, terminal: cli.terminal },
      );
    });
  examples(
    command,
    "meshctl port-forward db 5432",
    "meshctl port-forward -n shop db-replicas 15432:5432",
    "meshctl port-forward grafana :3000",
  );
};

/** A connection may wait for the server, before it uses the endpoints that it knows. */
const SERVER_TIMEOUT_MS = 5_000;

interface PortPair {
  readonly local: number;
  readonly remote: number;
}

const isPort = (port: number): boolean => port >= 1 && port <= 65_535;

function parsePorts(text: string): PortPair {
  const [, written, digits] = /^(?:(\d{0,5}):)?(\d{1,5})$/.exec(text) ?? [];
  const [local, remote] = [Number(written ?? digits), Number(digits)];
  if (isPort(remote) && (local === 0 || isPort(local))) return { local, remote };
  throw usage(`${JSON.stringify(text)} is not a port`, "write PORT, LOCAL:PORT or :PORT");
}

function parseGateway(text: string): { address: string; port: number } {
  const [, six, name, port] = /^(?:\[([\da-f:.]+)\]|([\w.-]+)):(\d{1,5})$/i.exec(text) ?? [];
  const address = six ?? name ?? "";
  if (isPort(Number(port)) && URL.canParse(`https://${text}`))
    return { address, port: Number(port) };
  throw usage(`--gateway: ${JSON.stringify(text)} is not HOST:PORT`, "write gw.example.com:443");
}
