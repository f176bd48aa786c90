// Runs `npm start -- --check` and `npm test` as a newcomer would, on hosts that have only Node, npm and git.
import { expect, setDefaultTimeout, test } from "bun:test";
import { type BareHost, CHECKOUT_TIMEOUT_MS, runInCheckout } from "./support/checkout.ts";
import { canBoot } from "./support/machine.ts";

setDefaultTimeout(CHECKOUT_TIMEOUT_MS);
/** apt, and the programs that minimal images of other distributions lack. */
const without = "apt apt-get dpkg awk mawk cmp find hostname openssl setpriv".split(" ");

const CASES: [string, BareHost, RegExp][] = [
  ["Debian 12 without root", { suite: "bookworm", user: "user" }, /^skip {2}needs root/m],
  ["Debian 13 as root", { suite: "trixie", user: "root" }, /^ok {4}the demo: \d+ tests \(/m],
  [
    "Debian 12 as root, without apt",
    { suite: "bookworm", user: "root", without },
    /^skip {2}needs ip, .*iproute2/m,
  ],
  [
    "Debian 13 without root or apt",
    { suite: "trixie", user: "user", without },
    /^skip {2}needs consul .*peers\/consul/m,
  ],
];

test.skipIf(!canBoot("fresh machines", ["git", "unshare"])).each(CASES)(
  "npm start and npm test pass on %s",
  async (_, host, expectedLine) => {
    const commands = "export CI=true; npm start -- --check --part 2,5,12; npm test";
    const { code, output } = await runInCheckout(host, commands);
    console.log(output.replace(/^/gm, "| "));
    expect(code).toBe(0);
    expect(output).toMatch(expectedLine);
    expect(output).not.toContain("no reason given");
  },
);
