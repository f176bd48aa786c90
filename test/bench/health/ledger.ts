// A database with a role: `ledger.js primary|replica`. It answers each line with its role, and serves
// Patroni's paths for probes.
import { createServer } from "node:net";
import { LEDGER } from "./topology.ts";

const role = process.argv[2];
const paths = ["/health", ...(role === "primary" ? ["/primary", "/leader"] : ["/replica"])];

createServer((socket) =>
  socket.on("error", () => socket.destroy()).on("data", () => socket.write(`${role}\n`)),
).listen(LEDGER.port, "0.0.0.0");
Bun.serve({
  port: LEDGER.statusPort,
  fetch: ({ url }) =>
    new Response(role, { status: paths.includes(new URL(url).pathname) ? 200 : 503 }),
});
