colour: painted
shape: painted
