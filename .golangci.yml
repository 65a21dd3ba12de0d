# The linters are listed one by one, so that an update of the tool adds no rule unseen. What is listed guards against a
# wrong program or an unclear contract; matters of taste that no reader would miss are left out.
version: "2"

run:
  timeout: 1h # .ci/run lints at a low priority
  build-tags: [long]
  allow-parallel-runners: true
  modules-download-mode: readonly

linters:
  default: none
  enable:
    # Wrong programs.
    - asasalint # []any passed where its elements were meant
    - bidichk # invisible characters
    - bodyclose # HTTP bodies left open
    - contextcheck # a callee that does not get the caller's context
    - copyloopvar
    - durationcheck # a duration multiplied by a duration
    - errcheck
    - errchkjson
    - errorlint # comparing errors that may be wrapped
    - fatcontext # contexts nested in a loop
    - gocheckcompilerdirectives
    - gochecksumtype
    - govet
    - ineffassign
    - makezero
    - mirror
    - nilerr # returns nil although an error was seen
    - nilnesserr
    - noctx # network calls without a context
    - nosprintfhostport # host:port without IPv6 brackets
    - reassign # another package's variables
    - staticcheck
    - unparam
    - unused
    - wastedassign
    # Clear contracts.
    - depguard
    - forbidigo
    - gochecknoinits
    - godox # nothing is left unfinished
    - goprintffuncname
    - intrange
    - misspell
    - nakedret
    - nolintlint # every exception is named and explained
    - predeclared
    - revive
    - sloglint
    - unconvert
    - usestdlibvars
    - whitespace
    # Tests that mean something.
    - testableexamples
    - testifylint
    - thelper
    - tparallel
    - usetesting

  settings:
    depguard:
      rules:
        # One library per job; what these would bring in has a home already.
        everywhere:
          list-mode: lax
          deny:
            - pkg: log$
              desc: log through the *slog.Logger that was handed in
            - pkg: github.com/pkg/errors
              desc: use errors and fmt.Errorf with %w
            - pkg: math/rand$
              desc: use math/rand/v2 with a seed that was handed in
            - pkg: io/ioutil
              desc: use io and os
            - pkg: golang.org/x/exp
              desc: use the standard library
    errcheck:
      exclude-functions:
        # A socket is closed because it is of no more use; its last words change nothing.
        - (net.Conn).Close
        - (net.Listener).Close
        - (io.Closer).Close
        - (*github.com/shearpin/shearpin/dcp/kv.Client).Close
        # To a terminal, a builder or a hash.
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
    forbidigo:
      analyze-types: true
      forbid:
        - pattern: ^time\.Sleep$
          msg: wait for a condition, a channel or an injected clock; in a bubble by actortest.Elapse
        - pattern: ^time\.Tick$
          msg: its ticker has no owner
        - pattern: ^testing\..*\.Skip(f|Now)?$
          msg: a test either holds or is deleted; if it lacks a program or a flag, use test/needs
        - pattern: ^(fmt\.Print(|f|ln)|print|println)$
          msg: write to an io.Writer that was handed in, or log
        - pattern: ^slog\.(Default|SetDefault|Debug|Info|Warn|Error|Log)(Context|Attrs)?$
          msg: there is no global logger
        - pattern: ^os\.Exit$
          pkg: ^os$
          msg: only main ends the program
    godox:
      keywords: [TODO, FIXME, BUG, HACK, XXX]
    govet:
      enable-all: true
      disable:
        - fieldalignment # order fields for the reader
        - shadow # err in an inner scope is idiomatic
    misspell:
      locale: UK
      ignore-rules:
        # The names of APIs and of the field.
        - analyze # systemd-analyze
        - color
        - leveler
        - behavior
        - canceled
        - initialize # in engines' messages
        - initialized
        - initializing
        - serialize
        - serializer
        - signaled # syscall.WaitStatus
    nakedret:
      max-func-lines: 10
    predeclared:
      ignore: [new] # a move has an old and a new chain
    nolintlint:
      require-explanation: true
      require-specific: true
    revive:
      rules:
        - name: bare-return
        - name: blank-imports
        - name: bool-literal-in-expr
        - name: constant-logical-expr
        - name: context-as-argument
          arguments:
            - allowTypesBefore: "*testing.T,testing.TB,*actors.Context"
        - name: context-keys-type
        - name: defer
          arguments: [["method-call", "recover", "return"]]
        - name: dot-imports
        - name: early-return
        - name: empty-lines
        - name: error-return
        - name: error-strings
        - name: errorf
        - name: exported
          arguments: ["disableStutteringCheck", "disableChecksOnConstants"]
        - name: identical-branches
        - name: increment-decrement
        - name: indent-error-flow
        - name: optimize-operands-order
        - name: package-comments
        - name: range
        - name: receiver-naming
        - name: string-of-int
        - name: superfluous-else
        - name: time-equal
        - name: time-naming
        - name: unconditional-recursion
        - name: unexported-return
        - name: unnecessary-stmt
        - name: unreachable-code
        - name: use-any
        - name: var-declaration
        - name: var-naming
        - name: waitgroup-by-value
    sloglint:
      no-global: all
      static-msg: true
      key-naming-case: snake
    staticcheck:
      checks:
        - all
        - -ST1000 # revive's package-comments rule says it once per package
        - -ST1012 # exit reasons and statuses are errors under the field's own names (Normal, Shutdown, StatusBusy)
        - -ST1020 # revive's exported rule has the form of doc comments
        - -ST1021
        - -ST1022
        - -QF1001 # De Morgan's laws do not always read better,
        - -QF1002 # nor does a tagged switch,
        - -QF1008 # nor leaving out an embedded field
    testifylint:
      enable-all: true
      disable:
        - require-error # a table of errors may well be asserted to its end
    thelper:
      test: {name: false, begin: false}
      fuzz: {name: false, begin: false}
      benchmark: {name: false, begin: false}
      tb: {name: false, begin: false}
    usetesting:
      context-background: false # t.Context() ends before the clean-up that needs it
      context-todo: true
      os-chdir: true
      os-mkdir-temp: true
      os-setenv: true
      os-temp-dir: true

  exclusions:
    generated: strict
    rules:
      # A test's helpers need no documentation for users.
      - path: _test\.go$
        linters: [revive]
        text: exported
      # A test's sockets are on loopback and end with it; what it closes last has nothing left to say; its helpers take
      # and give what reads well in each test; it may keep a process' context to look at it later, and run main's way out.
      - path: _test\.go$
        linters: [contextcheck, fatcontext, noctx, unparam]
      - path: _test\.go$
        linters: [errcheck]
        text: Close. is not checked
      - path: _test\.go$
        linters: [forbidigo]
        text: os\.Exit
      # These subtests are parallel: package clustertest calls t.Parallel for them, which the linter can't see.
      - path: ^(rebalance/standalone_test\.go|test/(clusters|restarts)/)
        linters: [tparallel]
        text: subtests should call t.Parallel
      # An exit reason is a signal: kill is told apart by identity, not by what a reason wraps.
      - path: ^actors/
        linters: [errorlint]
        text: comparing with
      # The embedded node answers a bad request with a status; it is no error of the node's.
      - path: ^dcp/kvnode/
        linters: [nilerr]
      # A child starts in its supervisor's context, which is there as *actors.Context.
      - linters: [contextcheck]
        text: StartLink
      - linters: [noctx]
        text: net\.Listen must
      # The program's entry point.
      - path: /main\.go$
        linters: [forbidigo]
        text: os\.Exit

formatters:
  enable:
    - gofumpt
  settings:
    gofumpt:
      module-path: github.com/shearpin/shearpin

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
