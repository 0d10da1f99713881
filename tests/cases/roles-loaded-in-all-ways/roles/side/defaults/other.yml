other_default: other
