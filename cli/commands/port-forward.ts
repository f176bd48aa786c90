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
      "--endpoint <host>",
      "use only the endpoint on this host, even if it is not ready; HOST/WORKLOAD if the host has several",
    )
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
    .option(
      "--allow-origin <origin>",
      "also forward the requests of this site's pages, as for an OAuth login; any site can then link to the app; repeatable",
      (text, before: readonly string[] = []) => [...before, parseOrigin(text)],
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
          endpoint: options.endpoint,
          allowedHosts: options.allowHost ?? [],
          allowedOrigins: options.allowOrigin ?? [],
        },
        { client, terminal: cli.terminal },
      );
    });
  examples(
    command,
    "meshctl port-forward db 5432",
    "meshctl port-forward -n shop db-replicas 15432:5432",
    "meshctl port-forward grafana :3000",
    "meshctl port-forward grafana 3000 --allow-origin https://login.example.com",
    "meshctl port-forward shop 8080 --endpoint vm2",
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

function parseOrigin(text: string): string {
  const url = /^https?:\/\/[\w.:[\]-]+\/?$/i.test(text) ? URL.parse(text) : null;
  if (url !== null || text === "null") return url?.origin ?? text;
  throw usage(
    `--allow-origin: ${JSON.stringify(text)} is not an origin`,
    "write a scheme and a host without a path, such as https://login.example.com",
  );
}

function parseGateway(text: string): { address: string; port: number } {
  const [, six, name, port] = /^(?:\[([\da-f:.]+)\]|([\w.-]+)):(\d{1,5})$/i.exec(text) ?? [];
  const address = six ?? name ?? "";
  if (isPort(Number(port)) && URL.canParse(`https://${text}`))
    return { address, port: Number(port) };
  throw usage(`--gateway: ${JSON.stringify(text)} is not HOST:PORT`, "write gw.example.com:443");
}
