// Implements `meshctl auth context`: lists, switches and removes the logins stored on this machine.
import { type AddCommand, contextOption, outputOption } from "#cli/client/command-context.ts";
import {
  chooseContext,
  contextName,
  contextsFile,
  LOGIN_HINT,
  readContexts,
  updateContext,
  writeContexts,
} from "#cli/client/contexts.ts";
import { dialServer, parseServerUrl, serverUrlText } from "#cli/client/server-connection.ts";
import { examples } from "#cli/help/help.ts";
import { print } from "#cli/output/output.ts";

export const addContext: AddCommand = (program, cli) => {
  const context = program
    .command("context")
    .summary("list and switch the config servers that you are logged in to")
    .description(
      "A context stores a config server's address, its CA and your token. `meshctl auth login` creates one. Commands use the context named by --context, then by IRONMESH_CONTEXT, then the current one.",
    );
  for (const add of [addList, addUse, addSetServer, addRemove]) add(context, cli);
};

const addList: AddCommand = (context, { terminal }) => {
  const command = context
    .command("list")
    .summary("list the contexts, and mark the one in use")
    .addOption(outputOption())
    .action(({ output }) => {
      const inUse = contextName(terminal.env);
      const all = Object.entries(readContexts(contextsFile(terminal.env)).contexts).map(
        ([name, { server, token }]) => ({
          name,
          server,
          isCurrent: name === inUse,
          hasToken: token !== "",
        }),
      );
      return print(terminal, output, all, () => ({
        columns: ["current", "name", "server", "token"],
        rows: all.map(({ name, server, isCurrent, hasToken }) => [
          isCurrent ? "*" : "",
          name,
          server,
          hasToken ? "stored" : "logged out",
        ]),
        empty: `no contexts; ${LOGIN_HINT}`,
      }));
    });
  examples(command, "meshctl auth context list");
};

const addUse: AddCommand = (context, { terminal }) => {
  const command = context
    .command("use")
    .summary("make a context the current one")
    .argument("<name>", "name of the context")
    .action((name) => {
      const { env } = terminal;
      const { server } = chooseContext(env, name);
      const file = contextsFile(env);
      writeContexts(file, { ...readContexts(file), current: name });
      terminal.out(`switched to context ${name} (${server})`);
      if (contextName(env) !== name)
        terminal.err(
          "warning: IRONMESH_CONTEXT overrides it in this shell: unset IRONMESH_CONTEXT",
        );
    });
  examples(command, "meshctl auth context use prod");
};

const addSetServer: AddCommand = (context, { terminal }) => {
  const command = context
    .command("set-server")
    .addOption(contextOption())
    .summary("set a new address of a context's config server")
    .description(
      "Verifies that the server at the URL has the context's CA. The token stays the same.",
    )
    .argument("<url>", "https URL of the config server")
    .action(async (text, options) => {
      const { env } = terminal;
      const url = parseServerUrl(text);
      const { caPem } = chooseContext(env, options.context);
      (await dialServer(url, caPem, { mayUseProxy: true })).destroy();
      const name = contextName(env, options.context) ?? "";
      updateContext(contextsFile(env), name, { server: serverUrlText(url) });
      terminal.out(`context ${name} now uses ${serverUrlText(url)}`);
    });
  examples(command, "meshctl auth context set-server https://mesh-2.example.com:15010");
};

const addRemove: AddCommand = (context, { terminal }) => {
  const command = context
    .command("remove")
    .summary("remove a context from this machine")
    .description(
      "Removes a context and its token from this machine, without contacting the server. The token stays valid: `meshctl auth logout` ends a session, and `meshctl auth operator revoke` revokes an operator token.",
    )
    .argument("<name>", "name of the context")
    .action((name) => {
      chooseContext(terminal.env, name);
      const file = contextsFile(terminal.env);
      const { current, contexts } = readContexts(file);
      const { [name]: _, ...others } = contexts;
      // No other context becomes current, so that the next command cannot change the wrong mesh.
      writeContexts(file, { current: current === name ? undefined : current, contexts: others });
      terminal.out(`removed context ${name}`);
    });
  examples(command, "meshctl auth context remove staging");
};
