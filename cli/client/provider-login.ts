// The CLI's side of an OpenID Connect login. It opens no port and no browser, so it works over SSH.
// The user can use a browser on any machine.
import type { FinishResponse, StartResponse } from "#agent/api/operator/oidc.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import { Refusal, type ServerClient } from "./server-client.ts";

type LoggedIn = Extract<FinishResponse, { readonly is: "done" }>;

/** RFC 8628 3.5. */
const SLOW_DOWN_MS = 5_000;
const INTERVAL_MAX_MS = 60_000;

export async function logInByProvider(
  terminal: Terminal,
  client: ServerClient,
  isPasted: boolean,
): Promise<LoggedIn> {
  const started = await client.v1.oidc.start.$post({ json: { isPasted } });
  terminal.err(["Open this in a browser, on any machine:", "", `  ${started.url}`, ""]);
  if (started.device !== undefined)
    return confirmed(terminal, client, started.handle, started.device);
  terminal.err(
    "After the login, paste the text that the page shows. If that page does not load, paste the URL from the address bar.",
  );
  const pasted = (await terminal.readSecret("answer")).trim();
  const finished =
    pasted === ""
      ? undefined
      : await client.v1.oidc.finish.$post({
          json: { handle: started.handle, redirectUrl: pasted },
        });
  if (finished?.is === "done") return finished;
  throw new CommandFailure(
    "no answer was pasted",
    "scripts log in with an operator token: `meshctl auth operator create NAME --role ROLE`",
  );
}

/**
 * Polls the device flow until it is confirmed. The server ends the wait by rejecting the handle
 * after ten minutes.
 */
async function confirmed(
  terminal: Terminal,
  client: ServerClient,
  handle: string,
  { userCode, intervalSeconds }: NonNullable<StartResponse["device"]>,
): Promise<LoggedIn> {
  terminal.err(
    `Enter or confirm the code ${userCode} there. If the provider refuses that, use --paste.`,
  );
  for (let intervalMs = Math.max(1, intervalSeconds) * 1000; ; ) {
    await terminal.sleep(Math.min(intervalMs, INTERVAL_MAX_MS));
    const finished = await client.v1.oidc.finish
      .$post({ json: { handle } })
      .catch((error: unknown) => {
        if (!(error instanceof Refusal) || error.code !== "too_many_requests") throw error;
        return { is: "slow_down" } as const;
      });
    if (finished.is === "done") return finished;
    if (finished.is === "slow_down") intervalMs += SLOW_DOWN_MS;
  }
}
