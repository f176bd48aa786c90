// Runs the probes with Debian's stock Docker and hand-written Workloads.
import { DOCKER } from "../docker.ts";
import { probe } from "../suite.ts";

probe(DOCKER);
