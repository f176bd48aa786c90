// `bun upload-server.ts PORT...` responds with 200 to `/BYTES` if the body has that length.
import { serve } from "bun";

async function receive(request: Request): Promise<Response> {
  const { byteLength } = await request.arrayBuffer();
  return new Response("", { status: request.url.endsWith(`/${byteLength}`) ? 200 : 400 });
}

for (const port of process.argv.slice(2))
  serve({ hostname: "0.0.0.0", port, idleTimeout: 0, fetch: receive });
