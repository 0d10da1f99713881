limits: {hard: 1, hard: 2}
