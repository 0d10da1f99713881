argument_specs:
  main:
    options:
      peers: {default: []}
      level: {choices: ["{{ levels | last }}"]}
      count: {type: int, default: "{{ levels | length }}"}
