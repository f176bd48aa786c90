// Decides whether a command queries this host's agent or the config server.

import { existsSync } from "node:fs";
import { Option } from "commander";
import { ADMIN_SOCKET } from "#agent/api/session/admin.ts";
import { hostOnlyFailure } from "#cli/host-only.ts";
import { AdminClient } from "./admin-client.ts";
import type { CommandContext, ServerOptions } from "./command-context.ts";
import { contextName } from "./contexts.ts";

export const adminOption = () =>
  new Option("--admin <path>", `path of the agent's admin socket (default: ${ADMIN_SOCKET})`);
export const agentOption = () =>
  new Option("--agent", "query this host's agent instead of the config server");

export interface AdminOptions {
  readonly admin?: string;
}
export interface AgentOrServerOptions extends AdminOptions, ServerOptions {
  readonly agent?: true;
}

const socketOf = ({ terminal }: CommandContext, { admin }: AdminOptions): string =>
  admin ?? (terminal.env["IRONMESH_ADMIN_SOCKET"] || ADMIN_SOCKET);

export function adminOf(cli: CommandContext, options: AdminOptions): AdminClient {
  if (cli.programs.isClientOnly) throw hostOnlyFailure("a request to the local agent");
  return new AdminClient(socketOf(cli, options));
}

/**
 * True with --agent or --admin, and on a meshed host without a context. Operators rarely log in on
 * the hosts themselves, but messages there name commands such as `meshctl status`.
 */
export function usesAgent(cli: CommandContext, options: AgentOrServerOptions): boolean {
  if (options.agent === true || options.admin !== undefined) return true;
  const { terminal } = cli;
  if (contextName(terminal.env, options.context) !== undefined) return false;
  if (!existsSync(socketOf(cli, options))) return false;
  terminal.err("no context is selected, so this is the view of the local agent");
  return true;
}
