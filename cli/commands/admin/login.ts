// Implements `meshctl auth login`: verifies the server's CA, authenticates by token or OpenID Connect,
// and stores a context.
import { type Command, Option } from "commander";
import { CommandFailure, usage } from "#cli/base/failure.ts";
import { readSecret } from "#cli/base/secret.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import type { AddCommand, CommandContext, OptionsOf } from "#cli/client/command-context.ts";
import {
  type Context,
  chooseContext,
  contextName,
  contextsFile,
  writeContext,
} from "#cli/client/contexts.ts";
import { logInByProvider } from "#cli/client/provider-login.ts";
import { ServerClient } from "#cli/client/server-client.ts";
import { fetchRoot, parseServerUrl, serverUrlText } from "#cli/client/server-connection.ts";
import { examples } from "#cli/help/help.ts";

/** The server to log in to, and the context's name. */
interface Target {
  readonly name: string;
  readonly url: URL;
  readonly advertised?: Context["advertised"];
  /** Resolves to the mesh's verified root certificate. */
  trust(): Promise<string>;
}

const defineLogin = (program: Command) =>
  program
    .command("login")
    .summary("log in to a config server")
    .description(
      "Verifies the server's CA against the hash, then stores the address, the CA and your token as the current context. The server prints the complete command at its first start. Without a server, this logs in to the current context again.",
    )
    .argument("[server]", "address of the config server, as https://HOST:15010")
    .option(
      "--ca-sha256 <hash>",
      "expected SHA-256 of the CA, which the server prints at its start",
    )
    .option(
      "--token-file <file>",
      "file with the operator token, accessible only to its owner, or - for standard input or a prompt",
      "-",
    )
    .addOption(
      new Option(
        "--oidc",
        "log in at the mesh's OpenID Connect provider, with a browser on any machine",
      ).conflicts("tokenFile"),
    )
    .addOption(
      new Option(
        "--paste",
        "like --oidc, but paste the browser's response instead of confirming a code",
      )
        .implies({ oidc: true })
        .conflicts("tokenFile"),
    )
    .addOption(
      new Option(
        "--pipeline <name>",
        "log in as this pipeline; the token is then the CI system's OIDC token",
      ).conflicts(["oidc", "paste"]),
    )
    .option("--context <name>", "name of the context (default: the server's host name)");
type LoginOptions = OptionsOf<typeof defineLogin>;

export const addLogin: AddCommand = (program, cli) => {
  const command = defineLogin(program).action((server, options) => login(cli, server, options));
  examples(
    command,
    "meshctl auth login https://mesh-1:15010 --ca-sha256 5e0f... --token-file /var/lib/ironmesh/server/operator-token",
    "pass mesh/operator | meshctl auth login https://mesh-1:15010 --ca-sha256 5e0f... --context prod",
    "meshctl auth login https://mesh-1:15010 --ca-sha256 5e0f... --oidc",
    "meshctl auth login --oidc   # after the session has expired",
    "buildkite-agent oidc request-token --audience mesh.example.com | meshctl auth login https://mesh-1:15010 --ca-sha256 5e0f... --pipeline shop",
  );
};

async function login(
  { terminal }: CommandContext,
  server: string | undefined,
  options: LoginOptions,
): Promise<void> {
  const {
    name,
    url,
    trust,
    advertised = [],
  } = server === undefined ? knownTarget(terminal, options) : newTarget(server, options);
  const { oidc, pipeline, tokenFile } = options;
  const read = pipeline === undefined ? readToken : readPipelineToken;
  const token = oidc === true ? "" : await read(terminal, tokenFile);
  const context: Context = {
    server: serverUrlText(url),
    caPem: await trust(),
    token: pipeline === undefined ? token : "",
  };
  const client = new ServerClient(context);
  client.fallbacks = advertised;
  client.onServers = (_, servers) => {
    client.fallbacks = servers;
  };
  const self = await (oidc === true
    ? logInByProvider(terminal, client, options.paste === true)
    : pipeline === undefined
      ? client.v1.login.$post().then((known) => ({ ...known, token }))
      : client.v1["pipeline-login"].$post({ json: { pipeline, token } }));
  const file = contextsFile(terminal.env);
  writeContext(file, name, { ...context, token: self.token, advertised: client.fallbacks });
  terminal.out(
    `logged in to ${client.server} as ${self.operator}; context ${name} is now the one in use (${file})`,
  );
  terminal.out(`roles: ${self.roles.join(", ")}`);
}

function newTarget(server: string, options: LoginOptions): Target {
  const url = parseServerUrl(server);
  const caSha256 = (options.caSha256 ?? "").replaceAll(":", "").toLowerCase();
  if (!/^[0-9a-f]{64}$/.test(caSha256))
    throw usage("--ca-sha256 must be 64 hex digits", "the server prints it when it starts");
  return { name: options.context ?? url.hostname, url, trust: () => fetchRoot(url, caSha256) };
}

function knownTarget({ env }: Terminal, options: LoginOptions): Target {
  const name = contextName(env, options.context);
  if (name === undefined || options.caSha256 !== undefined)
    throw usage(
      "the server is missing",
      "run `meshctl auth login https://SERVER:15010 --ca-sha256 HASH`",
    );
  const { server, caPem, advertised } = chooseContext(env, name);
  return { name, url: parseServerUrl(server), advertised, trust: () => Promise.resolve(caPem) };
}

async function readToken(terminal: Terminal, file: string): Promise<string> {
  const token = await readSecret(terminal, "operator token", file);
  if (/^[\x21-\x7e]{8,4096}$/.test(token)) return token;
  throw new CommandFailure(
    "that is not an operator token",
    "the first one is the file operator-token in the server's state directory",
  );
}

async function readPipelineToken(terminal: Terminal, file: string): Promise<string> {
  const token = await readSecret(terminal, "OIDC token", file);
  if (/^[\w-]+\.[\w-]+\.[\w-]*$/.test(token)) return token;
  throw new CommandFailure(
    token === "" ? "the OIDC token is empty" : "that is not an OIDC token (a JWT)",
    "check that the job may request a token, and pass only the token, without quotes or JSON",
  );
}
