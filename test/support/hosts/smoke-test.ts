// Checks the output of smoke-test.sh, which runs a small mesh on another architecture or C library.
import { expect } from "bun:test";

export const SMOKE_TEST = "test/support/hosts/smoke-test.sh";

/** `platform` has the expected output of further steps, by name. Prints all output on a failure. */
export function expectSmokeTestPassed(output: string, platform: Record<string, unknown>): void {
  const sections = output.replaceAll("\r", "").split(/^== /m);
  const steps = sections.map((section) => {
    const [name, ...lines] = section.split("\n");
    return [name, lines.join("\n").trim()];
  });
  try {
    expect(Object.fromEntries(steps)).toMatchObject({
      "plaintext before": "200",
      plaintext: expect.stringMatching(/^(000|403)$/),
      metrics: expect.stringMatching(/source_principal="[^"]*\/sa\/a".*mutual_tls/),
      "admin group": "200",
      // The request is empty, which the API reports only to a client that it has identified.
      "workload API": expect.stringContaining("audience and svid are required"),
      connection: "before",
      upgrade: expect.stringMatching(/\(pid \d+\) -> /),
      "moved connection": "after",
      download: "complete",
      datagram: "ping",
      errors: "",
      ...platform,
    });
  } catch (cause) {
    console.error(output);
    throw cause;
  }
}
