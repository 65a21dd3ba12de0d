// Package arch has only tests, which guard the structure of the repository: which package may
// import which, what an embedding program has to compile, which code must stay free of side
// effects, that every package says what it is for, that documents only refer to files and tests
// that exist, that docs/architecture.md lists the manager's parts by layer, that the code in
// README.md and docs/actors.md runs, and that every case, row and bug in the checklists has a test
// or a stated reason for having none.
//
// The tests read the sources themselves, regardless of their build tags. That also tells the test
// cache when to run them again.
package arch
