// Tests the advice for installing packages.
import { expect, test } from "bun:test";
import { installCommand } from "./distribution.ts";

test.each([
  ["apt-get", "apt-get install iproute2 mount util-linux"],
  ["dnf", "dnf install iproute util-linux"],
  ["zypper", "zypper install iproute2 util-linux"],
  ["emerge", "use your package manager to install iproute2 mount util-linux"],
])("a host with %s is advised its own command and package names", (program, advice) => {
  const exists = (path: string) => path === `/usr/bin/${program}`;
  expect(installCommand(["iproute2", "mount", "util-linux"], exists)).toBe(advice);
});
