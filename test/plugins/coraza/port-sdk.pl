# Ports a file of the proxy-wasm Go SDK from TinyGo to Go. Run it with `perl -0pi`.
# Go allows only 32-bit integers and plain pointers in the ABI, so each function gets a wrapper.
my %abi = ('int' => 'int32', 'uint' => 'uint32', '*int' => 'unsafe.Pointer', '**byte' => 'unsafe.Pointer');

sub wrap {
  my ($symbol, $name, $list, $result, $is_export) = @_;
  my ($type, @parameters, @arguments);
  for (reverse grep /\S/, split /,/, $list) {
    my ($parameter, $own_type) = split ' ';
    $parameter = 'unused' if $parameter eq '_';
    $type = $own_type // $type;
    my $abi_type = $abi{$type} // $type;
    unshift @parameters, "$parameter $abi_type,";
    unshift @arguments, '(' . ($is_export ? $type : $abi_type) . ")($parameter),";
  }
  my $return = $result =~ /\S/ ? 'return' : '';
  my ($original, $wrapper) = ("func $name($list)$result", "func abi$name(@parameters)$result");
  return "//go:wasmexport $symbol\n$wrapper { $return $name(@arguments) }\n$original {" if $is_export;
  return "//go:wasmimport env $symbol\n$wrapper\n$original { $return abi$name(@arguments) }";
}

s/^package internal$/$&\nimport "unsafe"/m if /go:build tinygo/;
s/(go:build !?)tinygo/$1wasm/;
s|^//export (\w+)\n(?://.*\n)*func (\w+)\(([^)]*)\)([^{\n]*)(\{?)|wrap($1, $2, $3, $4, $5)|gme;
# Go's collector would free a buffer that only the host references.
$_ .= "\nvar lastAllocation []byte\n" if s/return &buf\[0\]/lastAllocation = buf\n$&/;
