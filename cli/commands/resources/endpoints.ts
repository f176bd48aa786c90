// Implements `meshctl get endpoints`.
import {
  type CommandContext,
  clientOf,
  type OutputOptions,
  type ServerOptions,
} from "#cli/client/command-context.ts";
import { print } from "#cli/output/output.ts";

export async function getEndpoints(
  cli: CommandContext,
  service: string | undefined,
  options: OutputOptions & ServerOptions & { readonly namespace?: string },
): Promise<void> {
  const { endpoints } = await clientOf(cli, options).v1.endpoints.$get({
    query: { service, namespace: options.namespace },
  });
  await print(cli.terminal, options.output, endpoints, () => ({
    columns: ["service", "address", "host", "state", "reason"],
    rows: endpoints.map((one) => [
      one.service,
      one.address,
      one.host ?? "-",
      one.state,
      one.reason,
    ]),
    empty: "no endpoints; `meshctl get workloads` shows where the services should run",
  }));
}
