dependencies: [helper]
