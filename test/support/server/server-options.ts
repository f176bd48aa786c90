// Builds the options of a config server, for tests that call registry/main.ts.
import { parseOptions } from "#agent/api/options/option-table.ts";
import { SERVER_OPTIONS } from "#agent/api/options/server-options.ts";
import { orUsage } from "#cli/base/failure.ts";
import type { ServerOptions } from "#registry/main.ts";

export const serverOptions = (given: Partial<ServerOptions>): ServerOptions => ({
  ...orUsage(parseOptions(SERVER_OPTIONS, {})),
  ...given,
});
