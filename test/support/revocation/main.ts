// `bun main.ts MESHCTL` revokes one of four real agents. It is a program, because it enters its own
// namespaces.
import { enterNamespaces, ownResolver } from "#test/bench/control/network.ts";
import { PublicDir } from "#test/support/base/public-dir.ts";
import { measureDelay } from "./delay-case.ts";

enterNamespaces();
const place = new PublicDir("ironmesh-revocation");
process.on("exit", () => place.remove());
ownResolver(place.directory);
const programs = {
  meshctl: place.copy(process.argv[2] ?? "", "meshctl"),
  runtime: place.runtime,
  app: await place.program(new URL("app.ts", import.meta.url).pathname),
  directory: place.directory,
};
await measureDelay(programs, 4);
process.exit(0);
