colour: all
shape: all
