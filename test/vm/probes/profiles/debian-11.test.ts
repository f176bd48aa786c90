// Runs the probes on Debian 11.
import { probe } from "../suite.ts";

probe({
  name: "debian-11",
  suite: "bullseye",
});
