loaded: {merged: 3}
