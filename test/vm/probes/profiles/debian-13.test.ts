// Runs the probes on Debian 13.
import { probe } from "../suite.ts";

probe({
  name: "debian-13",
  suite: "trixie",
});
