// Probes with resources that `meshctl adopt` generated from observed traffic. Every observed client
// must get the same results as before.
import { PROGRAMS } from "#test/vm/probes/programs.ts";
import { probe } from "#test/vm/probes/suite.ts";

probe({
  name: "adopted",
  programs: PROGRAMS,
  adopted: [
    "name: postgresql",
    "80, protocol: HTTP",
    "25, protocol: TCP",
    "datagrams by visitor on a",
  ],
});
