// Runs the probes on Debian 11.
import { probe } from "#test/vm/probes/suite.ts";

probe({
  name: "debian-11",
  suite: "bullseye",
});
