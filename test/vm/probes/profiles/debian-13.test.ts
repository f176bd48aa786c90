// Runs the probes on Debian 13.
import { probe } from "#test/vm/probes/suite.ts";

probe({
  name: "debian-13",
  suite: "trixie",
});
