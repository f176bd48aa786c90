// Parses the hidden agent options of the demo's rootless mode. The checks keep a production agent out of that mode.
import { type DemoHostConfig, type DemoPort, isDemoAddress } from "#agent/base/net/demo-address.ts";
import { usage } from "#cli/base/failure.ts";

type Values = Readonly<Record<string, readonly string[]>>;

/** Returns undefined for an ordinary agent. Throws a usage error unless the options describe a host of the demo. */
export function parseDemoHost(values: Values): DemoHostConfig | undefined {
  const last = (name: string): string | undefined => values[name]?.at(-1);
  const address = last("insecure-demo-address");
  const ports = values["insecure-demo-port"] ?? [];
  if (address === undefined && ports.length === 0) return undefined;
  const isDemo = last("redirect") === "none" && last("workers") === "1" && !last("config");
  if (address === undefined || !isDemoAddress(address) || !isDemo)
    throw usage(
      "--insecure-demo-* needs --insecure-demo-address in 127.77.0.0/16, --redirect none, --workers 1, and no --config",
      "only `meshctl demo` sets these options: remove them",
    );
  return { address, ports: ports.map(parsePort) };
}

function parsePort(text: string): DemoPort {
  const match = /^(\d+)=(?:inbound|([a-z0-9-]*)>([a-z0-9-]+)):(\d+)$/.exec(text) ?? [];
  const [port, targetPort] = [Number(match[1]), Number(match[4])];
  if (![port, targetPort].every((one) => one >= 1 && one <= 65_535))
    throw usage(
      `--insecure-demo-port must be PORT=inbound:PORT or PORT=[WORKLOAD]>SERVICE:PORT, not ${JSON.stringify(text)}`,
    );
  const service = match[3];
  return service === undefined
    ? { is: "inbound", port, targetPort }
    : { is: "outbound", port, workload: match[2] || undefined, service, targetPort };
}
