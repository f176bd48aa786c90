// Runs a config server in its own process, for tests that kill it: bun
// test/support/server/config-server-child.ts STATE_DIR [CONSUL_URL]

import { runServer } from "#registry/main.ts";
import { serverOptions } from "./server-options.ts";

const [, , stateDir = "", consulAddress] = process.argv;
process.exitCode = await runServer(
  serverOptions({
    stateDir,
    listen: "127.0.0.1:0",
    advertise: ["127.0.0.1"],
    logLevel: "error",
    ...(consulAddress === undefined ? {} : { consul: { url: consulAddress } }),
  }),
);
