// A web site on an undeclared port, which the mesh must not touch.
import { createServer } from "node:http";
import { untilSigterm } from "#cli/demo/parts/relay.ts";

export async function serveSite(port: number): Promise<void> {
  const site = createServer((_request, response) => {
    response.end("none of the mesh's business\n");
  });
  await new Promise<void>((resolve) => site.listen(port, "0.0.0.0", resolve));
  console.log("ready");
  await untilSigterm();
}
