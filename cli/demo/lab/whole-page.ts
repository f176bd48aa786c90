// Requests the bookstore's page until it is complete.
import { requestOnce } from "#cli/demo/parts/http-client.ts";
import { until } from "./until.ts";

/** Returns the number of incomplete pages before that. `url` is the page's URL on this machine. */
export async function untilWholePage(
  description: string,
  url: string,
  withinMs: number,
): Promise<number> {
  const { hostname, port, pathname } = new URL(url);
  let last = "nothing";
  let attempts = 0;
  const isWhole = async (): Promise<boolean> => {
    attempts += 1;
    try {
      const reply = await requestOnce(
        { host: hostname, port: Number(port) },
        { path: pathname, host: "productpage:9080" },
      );
      last = `status ${reply.status}: ${reply.body.slice(0, 600)}`;
      return reply.status === 200 && !reply.body.includes("Error fetching");
    } catch (cause) {
      last = String(cause);
      return false;
    }
  };
  await until(description, withinMs, isWhole, () => last);
  return attempts - 1;
}
