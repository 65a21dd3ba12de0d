version: 2

updates:
  - package-ecosystem: gomod
    # The nested modules build against the main one, so they are updated together.
    directories:
      - /
      - /rebalance/cmd/shearpin/etcd
      - /rebalance/cmd/shearpin/packaging
      - /test/hosts
      - /test/interop
      - /test/protoactor
      - /test/remote
      - /test/tools
      - /test/tools/actionlint
      - /test/web
    schedule:
      interval: weekly
    groups:
      go:
        patterns: ["*"]
  - package-ecosystem: npm
    directory: /test/interop/testdata/nodejs
    schedule:
      interval: monthly
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
