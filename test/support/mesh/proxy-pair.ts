// Runs the data planes of two hosts on real sockets: `proxy-pair.ts APP_PORT [http2|grpc-web]`. A
// request to the printed port passes the first, then the second in plaintext, and reaches the app
// in the declared protocol.
import { Loop } from "#agent/os/loop/loop.ts";
import { portProtocol } from "#agent/policy/compile/inputs/port-protocol.ts";
import { endpoint, serverWorkload, VIP } from "./mesh-fixture.ts";
import { realPlane } from "./real-proxy.ts";

const [, , appPort, spoken] = process.argv;
const loop = new Loop();
const onBug = (error: unknown): void => {
  console.error(error);
  process.exit(1);
};
const app = { address: "127.0.0.1", port: Number(appPort) };
const [declared] = serverWorkload().ports;
if (declared === undefined) throw new Error("the fixture has a port");
const port = {
  ...declared,
  appAddress: app.address,
  appPort: app.port,
  ...portProtocol(spoken ?? "http", undefined, app.port),
};
const server = realPlane(loop, "server", { workloads: [serverWorkload({ ports: [port] })] }, onBug);
const guarded = { address: app.address, port: server.listen("inbound", app), mesh: undefined };
const client = realPlane(loop, "client", { endpoints: [endpoint(0, guarded)] }, onBug);
console.log(client.listen("outbound", { address: VIP, port: 80 }));
await loop.start();
