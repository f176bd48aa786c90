// Command that removes an unreachable host from the mesh.
import { isHostName } from "../../../agent/api/session/join-token.ts";
import { usage } from "../../base/failure.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  examples,
  type OutputOptions,
  type ServerOptions,
  withOutput,
  withServer,
} from "../../client/command-context.ts";
import { print } from "../../output/output.ts";

type ExpelOptions = OutputOptions & ServerOptions;

export const addExpel: AddCommand = (program, cli) => {
  const command = program
    .command("expel")
    .summary("take a host out of the mesh that does not leave by itself")
    .description(
      "The config server forgets the host: its session and its endpoints end at once, it gets no certificate and no configuration any more, and its name is free. Certificates it holds are good at other hosts until they expire, at most 24 h; it is not told to stop what it runs. A host that can be reached leaves by `meshctl leave`.",
    )
    .argument("<host>", "its name in the mesh")
    .action((host: string, options: ExpelOptions) => expel(cli, host, options));
  withServer(withOutput(command));
  examples(command, "meshctl expel vm1");
};

async function expel(cli: CommandContext, host: string, options: ExpelOptions): Promise<void> {
  if (!isHostName(host)) throw usage(`${JSON.stringify(host)} is no host name`);
  const { epoch, version, validGroupToken } = await clientOf(cli, options).expel(host);
  const table = () => ({
    columns: [],
    rows: [],
    empty: `${host} is a member no more, as of version ${epoch}.${version}`,
  });
  await print(cli.terminal, options.output, { host, epoch, version }, table);
  if (validGroupToken !== undefined)
    cli.terminal.err(
      `warning: ${host} can join again with its group token. To prevent that: meshctl token revoke ${validGroupToken}`,
    );
}
